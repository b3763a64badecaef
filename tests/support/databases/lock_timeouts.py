"""Count whose limit has ended each wait for a lock, on MariaDB and MySQL."""

import re
from collections import Counter
from contextlib import contextmanager

_GAVE_UP = (1205, 3572)  # ER_LOCK_WAIT_TIMEOUT, ER_LOCK_NOWAIT
_SHORT_LIMIT = re.compile(rb"lock_wait_timeout = \d\b|NOWAIT")


@contextmanager
def count_lock_timeouts(connection):
    """Count a time-out under "statement" if that had a short limit of its own, and otherwise under "server"."""
    connection.ensure_connection()
    driver = connection.connection
    send = driver.query
    timeouts = Counter()

    def send_and_count(statement):
        try:
            return send(statement)
        except connection.Database.OperationalError as error:
            if error.args[0] in _GAVE_UP:
                limited_by = "statement" if _SHORT_LIMIT.search(statement) else "server"
                timeouts[limited_by] += 1
            raise

    driver.query = send_and_count  # Not with patch(), because mysqlclient lets nobody delete an attribute.
    try:
        yield timeouts
    finally:
        driver.query = send
