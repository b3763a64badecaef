"""The generated test that money moves once: visitors, the shops of the recipes, and their banks.

Each module in ``MODULES`` has three names:

- ``RECIPES``: functions that take a ``Project`` and return a ``Shop``.
- ``FAILING``: recipes with a known fault, each with its release or None, and the error that a visit must raise.
- ``PLAYED``: the page and the name of each operation of the manual that these recipes run.
"""

from . import batches, bookshop, invoices, marketplace, processors, storefront

MODULES = [batches, bookshop, invoices, marketplace, processors, storefront]
