"""Accounts, charges, refunds, orders and card payments, on a double-entry ledger.

A charge only writes to the database: ``views`` calls ``services``, which calls ``ledger``.

A top-up by card also calls another system: ``views`` calls ``operations``, which uses ``cards`` for the database,
and ``processor`` for the HTTP requests.

An order is paid once, under whatever keys: ``views`` or ``pages`` call ``checkout``, which uses ``orders`` for the
database, and ``gateway`` for the HTTP requests. ``order_admin``, ``booking_admin``, ``refund_admin``, ``refunds`` and
``jobs`` belong to that recipe too.
"""
