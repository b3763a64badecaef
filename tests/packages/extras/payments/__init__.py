"""The recipes for payments and the adapter for Stripe, with stand-ins for the processors."""
