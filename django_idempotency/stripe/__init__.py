"""Call Stripe from an operation. This needs the extra ``stripe``."""

from .systems import Stripe, StripeResource

__all__ = ["Stripe", "StripeResource"]
