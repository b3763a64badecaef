"""An operation that a person can answer with a result which the database refuses."""

from django.contrib.auth.models import Group

from django_idempotency.operations import operation

from .outside import OUTSIDE


@operation("tests.book_charge", preview=True)
def book_charge(op):
    """The id of the charge must be unique, and not null."""
    charge = op.call("charge", OUTSIDE.send)
    return op.finish(lambda: Group.objects.create(name=charge["id"]).name)
