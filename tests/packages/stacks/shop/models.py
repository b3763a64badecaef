from django.apps import apps
from django.db import models


class Order(models.Model):
    text = models.TextField()
    amount_cents = models.IntegerField(default=0)

    def __str__(self):
        return self.text


if apps.is_installed("simple_history"):
    from simple_history import register

    register(Order)
