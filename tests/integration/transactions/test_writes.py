"""Statements are parsed only when somebody asks what they have written, or when they take too much memory."""

from unittest.mock import patch

import pytest
from django.contrib.auth.models import Group
from django.db import connections

from django_idempotency.transactions.statement_logs import StatementLog
from django_idempotency.transactions.writes import Writes

pytestmark = [pytest.mark.wide, pytest.mark.django_db]


@pytest.mark.parametrize(("length", "is_parsed"), [(100, False), (30_000, True)])
def test_only_large_statements_are_parsed_before_anybody_asks(length, is_parsed):
    connection = connections["default"]
    writes = Writes([connection])
    try:
        with patch.object(StatementLog, "read", autospec=True, side_effect=StatementLog.read) as read:
            Group.objects.create(name="early")
            with connection.cursor() as cursor:
                for _ in range(100):
                    cursor.execute("SELECT 1".ljust(length))
        assert read.called is is_parsed
        assert writes.has_logged_write()
    finally:
        writes.stop()
