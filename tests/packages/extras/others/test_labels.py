"""AT_MOST_ONCE mode under kills, with Django Ninja and with django-tenants: no key buys two labels."""

import os
import subprocess
import sys

import pytest
from django.db import connection

from example_project.demo.serving import ApiServer
from tests.support.processes.shipping import AsgiWorkers, OtherDatabase, shipping


@pytest.mark.parametrize(
    ("server", "path"), [(ApiServer, "/api/labels"), (AsgiWorkers, "/api/async-labels")], ids=["WSGI", "ASGI"]
)
def test_a_killed_operation_of_ninja_does_not_buy_again(committed, tmp_path, server, path):
    with shipping(tmp_path, {"ROOT_URLCONF": "tests.packages.extras.ninja.ninja_label_urls"}, server=server) as shop:
        shop.kill_at_each_point(path)


@pytest.mark.skipif(connection.vendor != "postgresql", reason="only PostgreSQL has schemas")
def test_a_killed_purchase_of_a_tenant_is_not_repeated(empty_database, tmp_path):
    module = "tests.packages.extras.tenants.label_settings"
    environment = {"DATABASE_URL": empty_database, "DJANGO_SETTINGS_MODULE": module}
    subprocess.run([sys.executable, "-m", module], env=os.environ | environment, check=True)
    with shipping(tmp_path, environment, database=OtherDatabase(empty_database, schema="acme")) as shop:
        shop.kill_at_each_point("/rest/")
