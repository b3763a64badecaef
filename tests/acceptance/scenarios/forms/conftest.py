import pytest

from .pages import FIRST_KEY


@pytest.fixture
def click(site):
    def click(name, key=FIRST_KEY, **fields):
        return site.client("ann").post("/things/", {"_idempotency_key": key, "name": name, **fields})

    return click
