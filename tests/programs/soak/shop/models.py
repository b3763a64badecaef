from uuid import uuid4

from django.db import models


class Effect(models.Model):
    """No constraint prevents a double, and one that is lost and made again has another id."""

    id = models.UUIDField(primary_key=True, default=uuid4)
    intent = models.TextField()
    kind = models.TextField()
    release = models.TextField(default="")

    def __str__(self):
        return f"{self.kind} of {self.intent}"
