from datetime import timedelta

from django.conf import settings

from django_idempotency.stripe import Stripe

# The time-out is short, because an order stays locked while the shop waits for Stripe.
STRIPE = Stripe(settings.STRIPE_API_KEY, timeout=timedelta(seconds=10), base_addresses={"api": settings.STRIPE_URL})
