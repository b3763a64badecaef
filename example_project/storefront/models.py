# What the guide shows begins here.
# shop/models.py
from django.conf import settings
from django.db import models
from django.utils import timezone


class Order(models.Model):
    owner = models.ForeignKey(settings.AUTH_USER_MODEL, on_delete=models.PROTECT, related_name="+")
    items = models.JSONField()
    amount = models.PositiveIntegerField(help_text="In euro cents.")
    status = models.CharField(max_length=10, default="open", help_text="open, paid or canceled")
    is_invoice = models.BooleanField(default=False, db_default=False, help_text="Its owner cannot change or cancel it.")

    def __str__(self) -> str:
        return f"Order {self.pk}"


class Payment(models.Model):
    """The only payment of an order that has succeeded, or that still can."""

    order = models.OneToOneField(Order, on_delete=models.PROTECT)
    intent = models.CharField(max_length=255, blank=True, db_index=True, help_text="The id at Stripe.")
    status = models.CharField(max_length=10, default="open", help_text="open, booked or disputed")
    tried_at = models.DateTimeField(default=timezone.now, help_text="When its latest attempt began.")
    is_processing = models.BooleanField(default=False, db_default=False, help_text="As Stripe last said.")

    def __str__(self) -> str:
        return f"The payment of order {self.order_id}"


class Refund(models.Model):
    id = models.CharField(max_length=255, primary_key=True)
    order = models.ForeignKey(Order, on_delete=models.PROTECT, related_name="refunds")
    amount = models.PositiveIntegerField(help_text="In euro cents.")
    status = models.CharField(max_length=20, default="sending", help_text="sending, or the status at Stripe")
    created_at = models.DateTimeField(auto_now_add=True)

    def __str__(self) -> str:
        return f"A refund of order {self.order_id}"


# And here it ends.


class Invoice(models.Model):
    amount = models.PositiveIntegerField(help_text="In euro cents.")
    customer = models.CharField(max_length=255, help_text="The customer's id at Stripe.")
    payment_method = models.CharField(max_length=255, help_text="The id of the saved card at Stripe.")
    status = models.CharField(max_length=10, default="open", help_text="open, paying or paid")
    tried_on = models.DateField(null=True, blank=True, help_text="The day of the latest attempt.")
    intent = models.CharField(max_length=255, blank=True, help_text="The intent of that attempt.")

    def __str__(self) -> str:
        return f"Invoice {self.pk}"


class CardTry(models.Model):
    """A charge of a saved card that has reached the customer's bank."""

    debt = models.CharField(max_length=50, db_index=True, help_text="Such as: Invoice 7")
    card = models.CharField(max_length=255, help_text="The id of the saved card at Stripe.")

    def __str__(self) -> str:
        return f"A try to collect {self.debt}"
