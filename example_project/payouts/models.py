# What the guide shows begins here.
# shop/models.py
import uuid

from django.db import models


class Payee(models.Model):
    account = models.CharField(max_length=255, help_text="The bank's token for the account.")

    def __str__(self) -> str:
        return f"Payee {self.pk}"


class Run(models.Model):
    name = models.SlugField(unique=True, help_text="What the run pays for, such as royalties-2027-01.")

    def __str__(self) -> str:
        return self.name


class Payout(models.Model):
    # The id is a part of the key. A restored database could give out a serial number again.
    id = models.UUIDField(primary_key=True, default=uuid.uuid4, editable=False)
    run = models.ForeignKey(Run, on_delete=models.PROTECT, related_name="payouts")
    payee = models.ForeignKey(Payee, on_delete=models.PROTECT)
    amount = models.PositiveIntegerField(help_text="In euro cents.")
    status = models.CharField(max_length=10, default="waiting", help_text="waiting, sending, paid or failed")
    attempt = models.PositiveIntegerField(default=1)
    reference = models.CharField(max_length=36, blank=True, help_text="Of the latest attempt at the bank.")
    queued_at = models.DateTimeField(auto_now_add=True, help_text="When the latest attempt was asked for.")

    class Meta:
        constraints = (models.UniqueConstraint(fields=["run", "payee"], name="one_payout_for_each_payee"),)

    def __str__(self) -> str:
        return f"Payout {self.pk}"


# And here it ends.
