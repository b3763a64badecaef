"""What the views of the ledger do. Each program yields what it has seen."""

from contextlib import ExitStack, contextmanager, suppress
from functools import partial

import pghistory
from django.db import IntegrityError, connection, transaction
from django_rls_tenants import admin_context, tenant_context

from tests.support.databases import random_views

from .models import Invoice, Note, Tenant


def add_invoices():
    with admin_context():
        for number in (7, 8):
            Invoice.objects.create(tenant=Tenant.objects.create(pk=number), number=f"of {number}")


def visible():
    """Raw, so that only the policy filters the rows, and not the library's manager."""
    return [each.number for each in Invoice.objects.raw("SELECT * FROM ledger_invoice ORDER BY number")]


def block():
    with admin_context():
        yield visible()
        with tenant_context(7):
            with transaction.atomic():
                yield visible()
            yield visible()
        yield visible()
    yield visible()


def duplicate():
    with admin_context():
        yield visible()
        with tenant_context(7):
            with suppress(IntegrityError):
                Invoice.objects.create(tenant_id=7, number="of 7")
            yield visible()


def context_in_block():
    with admin_context():
        yield visible()
        with tenant_context(7):
            with transaction.atomic(), tenant_context(8):
                yield visible()
            yield visible()


def iterator():
    with admin_context():
        for invoice in Invoice.objects.order_by("number").iterator(chunk_size=1):
            with tenant_context(invoice.tenant_id):
                yield visible()


def audit():
    notes, events = Note.objects, Note.pgh_event_model.objects
    with pghistory.context(user="ann"):
        saved = [notes.create(), notes.create()]
    saved.append(notes.create())
    with pghistory.context(user="bob"), transaction.atomic():
        saved.append(notes.create())
    saved.append(notes.create())
    for note in saved:
        context = events.get(pgh_obj=note).pgh_context
        yield context and context.metadata["user"]


PROGRAMS = (block, duplicate, context_in_block, iterator, audit)


SEEN = """
    ARRAY(SELECT number FROM ledger_invoice ORDER BY number),
    coalesce(current_setting('pghistory.context_metadata', true), '')
"""
TENANTS = {"ann": 7, "böb": 8}


def fetch(sql):
    with connection.cursor() as cursor:
        cursor.execute(sql)
        return cursor.fetchone()


STATEMENTS = {
    "read": partial(fetch, f"SELECT {SEEN}"),
    "write": partial(fetch, f"INSERT INTO ledger_note (text) VALUES ('') RETURNING {SEEN}"),
    "fail": partial(fetch, "INSERT INTO ledger_note (text) VALUES (NULL)"),
}


@contextmanager
def acting(person):
    """Without a person, the tenant stays, and nobody new is audited."""
    with ExitStack() as stack:
        if person:
            stack.enter_context(tenant_context(TENANTS[person]))
            stack.enter_context(pghistory.context(user=person))
        yield


def play_randomly(steps):
    return random_views.play(steps, acting, STATEMENTS)
