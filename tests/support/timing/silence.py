"""Work that sends no statement."""

import select

from django.db import connection


def outlast_the_limit():
    """Wait until PostgreSQL has ended the session."""
    assert select.select([connection.connection.fileno()], [], [], 20)[0], "the session was not ended"
