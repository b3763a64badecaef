"""django-oscar-api: an API that was written without this package, under one call of ``protect()``."""

import json
import os
import subprocess
import sys

import pytest
from django.db import connection

BUYERS = ["customer", "guest with a cookie", "guest with a header"]


@pytest.mark.skipif(connection.vendor != "postgresql", reason="the shop needs an empty database of PostgreSQL")
def test_a_repeated_and_a_raced_checkout_make_one_order_for_customers_and_guests(empty_database):
    shop = subprocess.run(
        [sys.executable, "-m", "tests.packages.extras.others.oscar_shop"],
        env=os.environ | {"DATABASE_URL": empty_database},
        capture_output=True,
        check=False,
        text=True,
    )
    assert shop.returncode == 0, shop.stderr
    results = json.loads(shop.stdout)
    assert results["repeat"] == {each: {"statuses": [200, 200], "orders": 1, "same body": True} for each in BUYERS}
    assert results["race"] == {each: {"statuses": [200, 409, 200], "orders": 1, "same body": True} for each in BUYERS}
    assert results["unprotected"] == ["/api/login/"]
    assert results["checks"] == []
