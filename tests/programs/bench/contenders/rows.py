"""What is measured, and for whom."""

from dataclasses import dataclass, replace

from ..cases import COLD, GET, LARGE_REQUEST, ORDER, PRICE_LIST, REPLAY, WARM, Case

UNPROTECTED, OURS, PEER = "unprotected", "django_idempotency", "drf-idempotency"


@dataclass(frozen=True)
class Row:
    label: str
    view: str = ""
    """The name of a class in ``effects``. The row of ``protect()`` has none, because it sends no request."""
    case: Case = WARM
    mode: str = "atomic"
    has_login: bool = False
    has_peer_decorator: bool = False
    tool: str = ""
    """A name in ``tools.MIDDLEWARE``."""
    route: str = ""
    """What is between the process and PostgreSQL: "distance", "pgbouncer" or nothing. Only a clock sees it."""

    @property
    def shows_difference(self) -> bool:
        """A replay runs no view, so there is nothing to subtract from it."""
        return bool(self.view) and not self.case.replay

    def applies_to(self, package: str) -> bool:
        if package == OURS:
            return True
        if package == UNPROTECTED:
            return self.shows_difference
        if self.has_peer_decorator:
            return package == PEER
        return bool(self.view) and self.mode == "atomic"


_BLOCK = Row("a POST with two writes in a block", "Unprotected")
_REPLAY = Row("a replay", "TwoWrites", REPLAY)
_WRITES = Row("21 writes outside a block", "ManyWrites")
_PRICES = Row("a price list, with the database 1 ms away", "PriceList", PRICE_LIST, route="distance")

ROWS = {
    "block": _BLOCK,
    "block-leased": replace(_BLOCK, label="that POST in LEASED mode", mode="leased"),
    "block-at-most-once": replace(_BLOCK, label="that POST in AT_MOST_ONCE mode", mode="at_most_once"),
    "block-cold": replace(_BLOCK, label="that POST on a new connection", case=COLD),
    "block-pgbouncer": replace(
        _BLOCK, label="that POST on a new connection to PgBouncer", case=COLD, route="pgbouncer"
    ),
    "block-large": replace(_BLOCK, label="that POST with 100 kB of JSON", case=LARGE_REQUEST),
    "writes": Row("two writes", "TwoWrites"),
    "cold": Row("two writes, on a new connection", "TwoWrites", COLD),
    "login": Row("two writes in a block, with a login", "OneBlockWithLogin", has_login=True),
    "blocks": Row("ten blocks, with a write in each", "TenBlocks"),
    "reads": Row("a write and twenty reads in a block", "TwentyReads"),
    "order": Row("an order of 30 lines", "Orders", ORDER),
    "get": Row("a GET", "Reading", GET),
    "replay": _REPLAY,
    "replay-decorator": replace(_REPLAY, label="a replay, beside drf-idempotency's decorator", has_peer_decorator=True),
    "protect": Row("`protect()`, for each view at the start"),
    "many": _WRITES,
    "many-opentelemetry": replace(_WRITES, label="21 writes under OpenTelemetry", tool="opentelemetry"),
    "many-query-log": replace(_WRITES, label="21 writes under the query log", tool="query-log"),
    "many-wrapper": replace(_WRITES, label="21 writes under an execute wrapper", tool="wrapper"),
    "many-pghistory": replace(_WRITES, label="21 writes under pghistory", tool="pghistory"),
    "many-in-context": Row("21 writes in the view's own `pghistory.context()`", "ManyWritesInContext"),
    "many-in-block-pghistory": Row("21 writes in a block under pghistory", "ManyWritesInBlock", tool="pghistory"),
    "prices": _PRICES,
    "prices-opentelemetry": replace(_PRICES, label="that price list under OpenTelemetry", tool="opentelemetry"),
    "prices-pghistory": replace(_PRICES, label="that price list under pghistory", tool="pghistory"),
}
