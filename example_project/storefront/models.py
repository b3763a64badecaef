from django.conf import settings
from django.db import models
from django.utils import timezone


class Order(models.Model):
    """No column says whether it is paid, so ``save()`` on an old copy cannot reopen it."""

    CURRENCY = "EUR"

    owner = models.ForeignKey(settings.AUTH_USER_MODEL, on_delete=models.PROTECT, related_name="+")
    items = models.JSONField()
    amount = models.PositiveIntegerField(help_text="In euro cents.")
    is_canceled = models.BooleanField(default=False, db_default=False)
    is_invoice = models.BooleanField(default=False, db_default=False, help_text="Its owner cannot change or cancel it.")

    class Meta:
        verbose_name_plural = "storefront orders"

    def __str__(self) -> str:
        return f"Order {self.pk}"

    @property
    def status(self) -> str:
        """Ask the database whether the order is "open", "paying", "paid" or "canceled"."""
        of_payment = Payment.objects.filter(order=self).values_list("status", flat=True).first()
        return of_payment or ("canceled" if self.is_canceled else "open")


class Payment(models.Model):
    """The only payment of an order that has succeeded, or that still can. It exists before any money moves."""

    order = models.OneToOneField(Order, on_delete=models.PROTECT)
    amount = models.PositiveIntegerField(help_text="In euro cents.")
    status = models.CharField(max_length=10, default="paying", help_text="paying or paid")
    intent = models.CharField(max_length=255, blank=True, db_index=True, help_text="The id at Stripe.")
    tried_at = models.DateTimeField(default=timezone.now, help_text="When its latest attempt began.")
    is_processing = models.BooleanField(default=False, db_default=False, help_text="As Stripe last said.")
    is_disputed = models.BooleanField(default=False, db_default=False)

    class Meta:
        verbose_name_plural = "storefront payments"

    def __str__(self) -> str:
        return f"The payment of order {self.order_id}"


class Fulfilment(models.Model):
    """Inserted when a payment is booked. ``save()`` of an old copy can undo a status, but not this row."""

    payment = models.OneToOneField(Payment, primary_key=True, on_delete=models.PROTECT)

    def __str__(self) -> str:
        return f"The fulfilment of payment {self.pk}"


class Refund(models.Model):
    id = models.CharField(max_length=255, primary_key=True)
    order = models.ForeignKey(Order, on_delete=models.PROTECT, related_name="refunds")
    amount = models.PositiveIntegerField(help_text="In euro cents.")
    status = models.CharField(max_length=20, default="sending", help_text="sending, or the status at Stripe")
    created_at = models.DateTimeField(auto_now_add=True)
    # This is a name and no foreign key, so that it stays when that member of staff is deleted.
    made_by = models.CharField(max_length=255, blank=True, default="", db_default="")

    FAILED = ("failed", "canceled")

    def __str__(self) -> str:
        return f"A refund of order {self.order_id}"


class CardTry(models.Model):
    """A charge of a saved card that has reached the customer's bank."""

    order = models.ForeignKey(Order, on_delete=models.CASCADE, related_name="tries")
    card = models.CharField(max_length=255, help_text="The id of the saved card at Stripe.")

    def __str__(self) -> str:
        return f"A try to charge for order {self.order_id}"
