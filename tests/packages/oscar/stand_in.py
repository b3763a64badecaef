"""Stripe's stand-in, with what a hook that places a hold can meet.

From the SDK's docstrings: only an intent in "requires_capture" can be captured. From Stripe's changelog for the API
version 2023-08-16: a confirmation needs a ``return_url`` unless redirects are forbidden.
From https://github.com/Automattic/woocommerce-payments/pull/11446: a token carries the ``captureMethod`` of its page,
and a confirmation with another ``capture_method`` is refused.

Assumed: a debit with a later capture gets 400, and an approval in an app makes a hold.
"""

from tests.packages.extras.payments.stripe_stand_in import StandIn, error


class StandInWithHolds(StandIn):
    capture_method_of_the_page = "automatic"

    def create_payment_intent(self, params):
        token = params["confirmation_token"]
        if params.get("automatic_payment_methods[allow_redirects]") != "never" and "return_url" not in params:
            return error(400, param="return_url")
        if params.get("capture_method", "automatic") != self.capture_method_of_the_page:
            return error(400, param="capture_method")
        if token == "sepa" and params.get("capture_method") == "manual":
            return error(400, param="capture_method")
        status, body = super().create_payment_intent(params)
        if status == 200:
            body["currency"] = params["currency"]
        return status, body

    def advance(self, intent, status):
        is_approval = (intent["status"], status) == ("requires_action", "succeeded")
        super().advance(intent, "requires_capture" if is_approval else status)

    def create_capture(self, params):
        if self.objects[params["id"]]["status"] != "requires_capture":
            return error(400, "payment_intent_unexpected_state")
        return super().create_capture(params)
