"""The guide to Stripe Checkout beside dj-stripe: ``tox -e djstripe``."""
