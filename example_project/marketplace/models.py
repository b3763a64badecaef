from __future__ import annotations

from django.conf import settings
from django.db import models
from django.db.models.functions import Now


class Order(models.Model):
    """Other code must not call ``save()``: an old "open" over "paying" or "paid" would allow a second charge.

    Use ``update()``, with the status that you expect in the filter.
    """

    owner = models.ForeignKey(settings.AUTH_USER_MODEL, on_delete=models.PROTECT, related_name="+")
    amount = models.PositiveIntegerField(help_text="In euro cents.")
    status = models.CharField(max_length=10, default="open", help_text="open, paying or paid")
    attempt = models.CharField(max_length=36, blank=True, help_text="The latest attempt to pay it.")
    charge = models.CharField(max_length=255, blank=True, help_text="The processor's id of its payment.")

    def __str__(self) -> str:
        return f"Order {self.pk}"


class Payment(models.Model):
    """Only ``books`` changes it. A ``save()`` of an old copy could hide a charge, or allow a second refund."""

    id = models.CharField(max_length=36, primary_key=True)
    owner = models.ForeignKey(settings.AUTH_USER_MODEL, on_delete=models.PROTECT, related_name="+")
    order = models.ForeignKey(Order, null=True, on_delete=models.PROTECT, related_name="payments")
    amount = models.PositiveIntegerField(help_text="In euro cents.")
    status = models.CharField(max_length=20, default="reserved")
    intent = models.CharField(max_length=255, null=True, unique=True)
    transfer = models.CharField(max_length=255, blank=True)
    created_at = models.DateTimeField(db_default=Now())
    refunding_since = models.DateTimeField(null=True, blank=True, help_text="Set while a refund is being sent.")

    def __str__(self) -> str:
        return self.pk


class Refund(models.Model):
    id = models.CharField(max_length=255, primary_key=True, help_text="The id at Stripe.")
    payment = models.ForeignKey(Payment, on_delete=models.PROTECT, related_name="refunds")
    amount = models.PositiveIntegerField(help_text="In euro cents.")
    status = models.CharField(max_length=20, default="pending")
    created_at = models.DateTimeField(db_default=Now())

    def __str__(self) -> str:
        return self.pk
