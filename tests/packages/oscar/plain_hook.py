"""A usual hook, which charges at once. The tests show what goes wrong with it."""

import stripe
from oscar.apps.checkout import views
from oscar.apps.payment.exceptions import UnableToTakePayment
from oscar.apps.payment.models import Source, SourceType

from example_project.oscar_checkout.account import intents


class PaymentDetailsView(views.PaymentDetailsView):
    def handle_payment(self, order_number, total, **kwargs):
        params = {
            "amount": int(total.incl_tax * 100),
            "currency": total.currency.lower(),
            "confirm": True,
            "confirmation_token": self.request.POST["token"],
            "automatic_payment_methods": {"enabled": True, "allow_redirects": "never"},
            "metadata": {"order": order_number},
        }
        try:
            intent = intents.create(params)
        except stripe.CardError as error:
            raise UnableToTakePayment(error.user_message) from error
        if intent.status == "requires_action":
            raise UnableToTakePayment("This payment needs a confirmation. Please use another card.")
        source_type, _ = SourceType.objects.get_or_create(name="Stripe")
        source = Source(source_type=source_type, currency=total.currency, reference=intent.id)
        source.amount_allocated = total.incl_tax
        source.amount_debited = total.incl_tax
        self.add_payment_source(source)
        self.add_payment_event("paid", total.incl_tax, reference=intent.id)
