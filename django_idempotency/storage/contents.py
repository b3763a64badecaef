"""Write and read the columns that hold a project's data: the response, and an operation's parameters and steps.

A response is always encrypted. Parameters and steps, the *progress*, are encrypted only if ENCRYPTION_KEYS is set:
SECRET_KEY may be replaced without a fallback, and a payment that was charged must still finish. Each value is bound to
its ``place``, a string with the record's id, so that it cannot be decrypted after being copied to another row.

An encrypted JSON column is ``[{"encrypted": base64}]``, which no plain one can be. A worker that knows only storage
format 2 fails to read such a record, and so refuses the request.
"""

from __future__ import annotations

import json
from base64 import b64decode, b64encode
from typing import TYPE_CHECKING, Any
from uuid import UUID

from django.db.models import Case, Expression, When
from django.db.models.functions import Length

from ..conf import current
from ..core.nesting import is_too_deep
from ..core.states import RecordedResponse
from .encryption import OVERHEAD, decrypt, encrypt

if TYPE_CHECKING:
    from ..core.progress import Progress


def write_response(id: UUID, response: RecordedResponse) -> tuple[Any, bytes | None]:
    """Return the columns ``response_headers`` and ``response_body``."""
    place = f"{id} {response.status:d}"
    body = None if response.body is None else encrypt(response.body, bound_to=f"{place} body")
    return _encrypt_json(response.headers, f"{place} headers"), body


def read_response(id: UUID, status: int, headers: Any, body: bytes | memoryview | None) -> RecordedResponse:
    """:raises CannotDecrypt: its key is missing, or it is damaged."""
    body = None if body is None else bytes(body)
    if _is_encrypted(headers):  # Only the headers show it, because a plain body may consist of any bytes.
        place = f"{id} {status:d}"
        headers = _decrypt_json(headers, f"{place} headers")
        body = None if body is None else decrypt(body, bound_to=f"{place} body", may_be_plain=False)
    return RecordedResponse(status, tuple((name, value) for name, value in headers), body)


def measure_body() -> Expression:
    """Return the SQL for the size of a body without its encryption."""
    added = Case(When(response_headers__0__encrypted__isnull=False, then=OVERHEAD), default=0)
    return Length("response_body") - added


_DEEPEST_IN_MARIADB = 31
"""Its JSON columns refuse more levels. MySQL takes 100, which is too few for a result inside a step."""


def write_progress(id: UUID, progress: Progress, vendor: str = "postgresql") -> tuple[Any, Any]:
    """Return the columns ``parameters`` and ``steps``.

    With encryption, ``parameters`` holds both as one value, so that no step can be changed or removed. ``steps`` then
    holds a plain outline of each step, for SQL queries and for operators. Progress that is nested too deeply for a JSON
    column of MariaDB is stored in the same way, but as ``[{"text": JSON}]``.
    """
    from ..core.progress import outline_of

    parameters, steps = progress.parameters_document(), progress.steps_document()
    if current().ENCRYPTION_KEYS:
        whole = _encrypt_json([parameters, steps], f"{id} progress {progress.operation}")
    elif vendor == "mysql" and any(map(_is_too_deep_for_mariadb, (parameters, steps))):
        whole = [{"text": json.dumps([parameters, steps])}]
    else:
        return parameters, steps
    return whole, [outline_of(step) for step in steps]


def read_progress(id: UUID, operation: str, parameters: Any, steps: Any) -> tuple[Any, Any]:
    """Return the documents of the parameters and the steps.

    :raises CannotDecrypt: their key is missing, or they are damaged.
    """
    if _is_encrypted(parameters):
        parameters, steps = _decrypt_json(parameters, f"{id} progress {operation}")
    elif isinstance(parameters, list) and "text" in parameters[0]:
        parameters, steps = json.loads(parameters[0]["text"])
    return parameters, steps


def _is_too_deep_for_mariadb(document: Any) -> bool:
    return is_too_deep([json.dumps(document).encode()], _DEEPEST_IN_MARIADB)


def _is_encrypted(column: Any) -> bool:
    match column:
        case [{"encrypted": _}]:
            return True
    return False


def _encrypt_json(document: Any, place: str) -> Any:
    return [{"encrypted": b64encode(encrypt(json.dumps(document).encode(), bound_to=place)).decode()}]


def _decrypt_json(column: Any, place: str) -> Any:
    return json.loads(decrypt(b64decode(column[0]["encrypted"]), bound_to=place, may_be_plain=False))
