"""PostgreSQL: the sealed records of a busy shop, stored in the order of their time."""

from datetime import timedelta

from django.db import connection
from django.utils import timezone

from django_idempotency.core.fingerprint import SCHEME_WITH_TENANCY

DAY = timedelta(hours=20)

_SEALED = """
INSERT INTO idempotency_key (
    id, state, scope, key, fingerprint, fingerprint_scheme, mode, owner_token, attempts, claimed_at, sealed_at,
    expires_at, response_status, response_headers, response_body, sweeps
)
SELECT
    md5(n::text)::uuid, 'sealed',
    'auth.user:' || %(first_user)s + n %% %(users)s || ' shop.views.View' || n %% 7 || ':create:POST',
    md5((-n)::text)::uuid::text, sha256(n::text::bytea), %(scheme)s, 'atomic', md5(n::text)::uuid, 1, sent, sent,
    sent + interval '1 day', 201, '[["Content-Type", "application/json"]]',
    convert_to(repeat('x', 100 + n %% 400 * 119 %% 400), 'UTF8'), 0
FROM generate_series(%(first)s::integer, %(last)s::integer) AS n,
    LATERAL (SELECT %(start)s::timestamptz + %(day)s::interval * n / %(rows)s AS sent) AS times
"""


class BusyDay:
    """So many records in the last 20 hours, each with a body of 100 to 500 bytes. A customer has about five."""

    def __init__(self, rows):
        self.rows = rows
        self.start = timezone.now() - DAY
        self.added = 0

    def fill_until(self, share):
        """Add the records up to this share of the day, and return the time of the last one."""
        last = int(self.rows * share)
        terms = {"first": self.added + 1, "last": last, "rows": self.rows, "start": self.start, "day": DAY}
        terms |= {"first_user": 1_000_000, "users": self.rows // 5, "scheme": SCHEME_WITH_TENANCY}
        with connection.cursor() as cursor:
            cursor.execute(_SEALED, terms)
        self.added = last
        return self.start + DAY * share
