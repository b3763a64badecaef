"""What the views of the ledger do. Each program yields what it has seen."""

from contextlib import suppress

import pghistory
from django.db import IntegrityError, transaction
from django_rls_tenants import admin_context, tenant_context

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
