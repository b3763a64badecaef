"""A small shop that shows how to use django_idempotency.

Copy from these:

- ``payments/``: an API for charges and card payments. Begin with ``views.py``, then read ``operations.py``.
- ``storefront/``: a Pay button, saved cards and refunds through Stripe.
- ``marketplace/``: payments that the server confirms at Stripe, and transfers to sellers.
- ``bookshop/``: Stripe's hosted Checkout, and subscriptions.
- ``payouts/``: the models of a payout run. The guide "Pay many payees" has the rest.
- ``shop_settings.py`` and ``celery.py``: the configuration.

Only the demo and the tests need these:

- ``demo/`` runs the shop and makes it fail. ``postgres.py``, ``processor.py`` and ``conda_forge.py`` are its commands.
- ``settings.py`` adds a temporary database and the switches of the tests to the shop's settings.
- ``payments/factories.py`` creates test data.
"""
