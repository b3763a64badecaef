"""A Pay button, refunds and saved cards with Stripe. Its URLs need STRIPE_API_KEY and the extra ``stripe``."""
