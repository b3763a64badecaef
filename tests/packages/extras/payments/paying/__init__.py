"""The generated test that money moves once: visitors, the shops of the recipes, and their banks.

Each module in ``MODULES`` has three names:

- ``RECIPES``: functions that take a ``Project`` and return a ``Shop``.
- ``FAILING``: pairs of a recipe that was given a fault, and the error that some visit must raise.
- ``PLAYED``: the page and the name of each operation of the manual that these recipes run.

Add a new payment recipe to a module here. ``test_paid_once.py`` then plays generated customers and staff against it,
and compares the shop with the bank's ledger. A test fails for an operation in the manual that is neither played nor
known to move no money.
"""

from . import batches, bookshop, processors, storefront

MODULES = [batches, bookshop, processors, storefront]
