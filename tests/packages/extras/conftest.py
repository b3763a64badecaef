from __future__ import annotations

from tests.acceptance.scenarios.conftest import case, committed, in_atomic_requests, own_flush, site

# Here, because the shops can be imported only once. A module that imported the fixture would get one of its own.
from .bookshop_fixtures import imported_shop

__all__ = ["case", "committed", "imported_shop", "in_atomic_requests", "own_flush", "site"]
