"""Notice which of PostgreSQL's settings a project changes by ``SET LOCAL`` or ``set_config(..., true)``.

Such a setting may choose the tenant for row-level security. The server lists no custom settings, so their names are
read from the statements. A change inside a stored function goes unnoticed, as does a name that a query computes.
"""

from __future__ import annotations

import re
from collections.abc import Iterable, Iterator
from typing import Any

from ..internals.psycopg import as_text
from .own_sql import ONLY_LOCAL_SETTINGS

_CHANGE = r"""(?isx)
    \b SET \s+ LOCAL \s+ (?P<by_set> [\w."]+ )
    | \b set_config "? \s* \( \s*
        (?P<by_function> '[\w.]+' (?: \s* \|\| \s* '[\w.]+' )* ) (?! [\s\w:]* \|\| )  # such as 'app.' || 'tenant'
        .*? , \s* '?(?P<is_local> true | false | t | f )'? (?: ::\w+ )? \s* \)
    """
_MAY_CHANGE = re.compile(r"\bSET\s+LOCAL\b|\bset_config\b", re.IGNORECASE)

_NAMES = {"time": "timezone", "session": "session_authorization", "schema": "search_path", "names": "client_encoding"}
"""The setting for the first word of a special form, such as ``SET LOCAL TIME ZONE``."""

Values = dict[str, str | None]
"""None is the value of a custom setting that was never set."""


def find_changed(connection: Any, sql: Any, params: Any) -> Iterator[str]:
    """Yield the names of the settings that a statement may change until the end of its transaction."""
    text = as_text(sql, connection)
    if not _MAY_CHANGE.search(text) or ONLY_LOCAL_SETTINGS in text:
        return
    from psycopg import ClientCursor  # Not a cursor of Django, for which django-tenants would send a SET.

    for by_set, by_function, is_local in re.findall(_CHANGE, ClientCursor(connection.connection).mogrify(text, params)):
        if by_set or is_local[0] in "tT":
            name = re.sub(r"[^\w.]", "", by_set or by_function).lower()
            yield _NAMES.get(name, name)


def read_values(connection: Any, names: Iterable[str]) -> Values:
    query = "SELECT name, current_setting(name, true) FROM unnest(%s::text[]) AS name"
    with connection.wrap_database_errors:
        return dict(connection.connection.execute(query, [list(names)]))


def write_values(connection: Any, values: Values) -> None:
    """Set them until the end of the open transaction."""
    query = "SELECT set_config(name, value, true) FROM unnest(%s::text[], %s::text[]) AS each (name, value)"
    with connection.wrap_database_errors:
        connection.connection.execute(query, [list(values), list(values.values())])
