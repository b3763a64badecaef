"""Hosted Checkout and subscriptions. The URLs need STRIPE_API_KEY and the extra ``stripe``."""
