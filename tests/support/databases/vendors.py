"""Which database server a run uses."""

import pytest

DATABASE = pytest.StashKey[str]()


def is_mysql(config: pytest.Config) -> bool:
    """Tell MySQL from MariaDB, also where no test database exists for Django to ask."""
    return config.stash[DATABASE].startswith("MySQL")
