from __future__ import annotations

from uuid import uuid4

from django.conf import settings
from django.db import models
from django.db.models.functions import Now
from django.utils import timezone


def make_order_id() -> str:
    return uuid4().hex


class Product(models.TextChoices):
    BOOK = "book", "One book"
    CLUB = "club", "The book club"
    MONTH = "month", "One month of the book club"


class Order(models.Model):
    id = models.CharField(max_length=32, primary_key=True, default=make_order_id)
    owner = models.ForeignKey(settings.AUTH_USER_MODEL, on_delete=models.PROTECT, related_name="+")
    product = models.CharField(max_length=20, choices=Product.choices)
    status = models.CharField(max_length=20, default="open", help_text="open, paying, failed or paid")
    attempt = models.CharField(
        max_length=36, blank=True, default="", db_default="", db_index=True, help_text="The latest attempt to pay it."
    )
    begun_at = models.DateTimeField(default=timezone.now, db_default=Now(), help_text="When that attempt began.")
    session = models.CharField(max_length=255, null=True, unique=True, help_text="The session of that attempt.")
    intent = models.CharField(
        max_length=255, blank=True, default="", db_default="", help_text="Its intent, if it has no session."
    )
    failures = models.PositiveIntegerField(
        default=0, db_default=0, help_text="How many attempts have ended without a payment."
    )
    paid_by = models.CharField(
        max_length=255, blank=True, default="", db_default="", help_text="The id of its first payment."
    )
    paid_until = models.DateTimeField(null=True, help_text="The end of the last paid period of its subscription.")
    created_at = models.DateTimeField(auto_now_add=True)

    def __str__(self) -> str:
        return self.pk


class Shipment(models.Model):
    order = models.ForeignKey(Order, on_delete=models.PROTECT, related_name="shipments")

    def __str__(self) -> str:
        return f"Shipment of {self.order_id}"


class Credit(models.Model):
    """One month of the book club that a renewal has paid for."""

    order = models.ForeignKey(Order, on_delete=models.PROTECT, related_name="credits")
    paid_by = models.CharField(max_length=255, unique=True, help_text="The id of an invoice or a payment intent.")

    def __str__(self) -> str:
        return self.paid_by


class Renewal(models.Model):
    """A month that the shop charges by itself, without a subscription at Stripe."""

    order = models.ForeignKey(Order, on_delete=models.PROTECT, related_name="renewals")
    month = models.CharField(max_length=7)
    bill = models.OneToOneField(
        Order, null=True, on_delete=models.PROTECT, related_name="renewal", help_text="The order that pays the month."
    )

    class Meta:
        constraints = (models.UniqueConstraint(fields=["order", "month"], name="one_renewal_a_month"),)

    def __str__(self) -> str:
        return f"Renewal of {self.order_id} for {self.month}"


class CardAttempt(models.Model):
    """An attempt to pay the bill of a month with a saved card."""

    id = models.CharField(max_length=36, primary_key=True, help_text="The same as the bill's attempt.")
    bill = models.ForeignKey(Order, on_delete=models.CASCADE, related_name="+")
    card = models.CharField(max_length=255, help_text="The id of the saved card at Stripe.")
    is_declined = models.BooleanField(default=False, help_text="The bank has refused it. An outage does not count.")

    def __str__(self) -> str:
        return self.pk
