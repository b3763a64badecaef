"""Accounts, charges, refunds, orders and card payments, on a double-entry ledger.

A charge only writes to the database: ``views`` calls ``services``, which calls ``ledger``.

A card payment also calls another system: ``views`` calls ``operations``, which uses ``orders`` or ``cards`` for
the database, and ``processor`` for the HTTP requests.
"""
