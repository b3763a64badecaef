"""The app ``shop`` of the guide to Stripe, file by file. Its URLs need STRIPE_API_KEY and the extra ``stripe``."""
