import stripe
from django.conf import settings

intents = stripe.StripeClient(settings.STRIPE_API_KEY, max_network_retries=2).v1.payment_intents
