"""Payments that the server confirms at Stripe, also with 3-D Secure, and transfers to sellers.

For a Pay button, begin with ``example_project/storefront``, which is simpler. The URLs need STRIPE_API_KEY and the
extra ``stripe``. Subscribe the webhook to the events of payment intents, refunds, transfers and disputes, and run the
task ``marketplace.check_payments`` hourly. Stripe limits reads, and each run reads every open payment and refund.
"""
