"""Hosted Checkout and subscriptions, as the guide shows them. The URLs need STRIPE_API_KEY and the extra ``stripe``."""
