"""Format 1 has no ``@once``, so this is imported on the first call."""

from django_idempotency.functions import once

from .effects import note


@once(key="{intent}")
def invoice(intent, amount):
    return {"number": note(intent, "run"), "lines": [amount, 1.5, None, "Zoë"]}
