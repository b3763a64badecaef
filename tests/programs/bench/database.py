"""The databases that are measured on."""

from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from urllib.parse import urlsplit

from django.core.management import call_command
from django.db import connection, connections

from example_project.demo.postgres import database_url

from .cases import PRODUCTS


@contextmanager
def database() -> Iterator[None]:
    """Tables of the benchmark's own, gone when it ends."""
    with created(connection.settings_dict["NAME"]):
        make_tables()
        yield


@contextmanager
def created(name: str, template: str = "template1") -> Iterator[None]:
    quoted = connection.ops.quote_name(name)
    options = f'TEMPLATE "{template}"' if connection.vendor == "postgresql" else ""
    drop = f"DROP DATABASE IF EXISTS {quoted}"
    _on_server(drop)
    _on_server(f"CREATE DATABASE {quoted} {options}")
    try:
        yield
    finally:
        _on_server(drop)


def direct_url() -> str:
    """The URL of the benchmark's database, for packages that keep their own pool. It never leads to PgBouncer."""
    server = urlsplit(database_url())
    return f"postgresql://{server.netloc}/{connection.settings_dict['NAME']}?{server.query}".rstrip("?")


def url_with_port(port: int) -> str:
    """Return the server's URL for a proxy or a copy of it on loopback."""
    server = urlsplit(database_url())
    return server._replace(netloc=f"{server.netloc.rpartition('@')[0]}@127.0.0.1:{port}").geturl()


def make_tables() -> None:
    from . import peer_views
    from .models import Product

    call_command("migrate", run_syncdb=True, verbosity=0)
    Product.objects.bulk_create(Product(name=f"Steel bolt M{number}", price=40) for number in range(PRODUCTS))
    if connection.vendor != "postgresql":
        return
    with connection.cursor() as cursor:
        cursor.execute(Path(__file__).with_name("floor.sql").read_text(encoding="utf-8"))
    peer_views.prepare()


def _on_server(statement: str) -> None:
    connections.close_all()
    with connection._nodb_cursor() as cursor:
        cursor.execute(statement)
