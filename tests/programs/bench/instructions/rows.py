"""What is counted, and for whom."""

from dataclasses import dataclass, replace

from ..cases import COLD, REPLAY, WARM, Case

UNPROTECTED, OURS = "unprotected", "django_idempotency"


@dataclass(frozen=True)
class Row:
    label: str
    view: str = ""
    """The name of a class in ``effects``. The row of ``protect()`` has none, because it sends no request."""
    case: Case = WARM
    has_login: bool = False

    @property
    def is_fresh_request(self) -> bool:
        return bool(self.view) and not self.case.replay

    def applies_to(self, package: str) -> bool:
        if not self.view:
            return package == OURS
        return self.is_fresh_request or package != UNPROTECTED


_TWO_WRITES = Row("two writes", "TwoWrites")

ROWS = {
    "writes": _TWO_WRITES,
    "login": Row("the same in one block, with a login", "OneBlockWithLogin", has_login=True),
    "blocks": Row("ten blocks, with a write in each", "TenBlocks"),
    "reads": Row("a write and twenty reads in one block", "TwentyReads"),
    "cold": replace(_TWO_WRITES, label="two writes, on a new connection", case=COLD),
    "replay": replace(_TWO_WRITES, label="a replay, the whole request", case=REPLAY),
    "protect": Row("`protect()`, for each view at the start"),
}
