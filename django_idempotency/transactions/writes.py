"""Tell a statement that may write from one that only reads."""

from __future__ import annotations

import re

_WRITE = re.compile(r"\s*(/\*.*?\*/\s*)?(INSERT|UPDATE|DELETE|MERGE|REPLACE|WITH|CALL)\b", re.IGNORECASE | re.DOTALL)


def is_write(sql: object) -> bool:
    return bool(_WRITE.match(str(sql)))
