"""Each cell of the table in ``claims/endings.py``, as a client and the database see it."""

from contextlib import suppress

import pytest
from django import forms
from django.core.cache import cache
from django.db import DatabaseError, connection, transaction
from django.http import Http404, HttpResponse
from django.shortcuts import render

from django_idempotency import Decision, OutcomeRules
from django_idempotency.claims.base import note_effect
from django_idempotency.claims.endings import TABLE, Row
from django_idempotency.core.errors import IdempotencyError
from django_idempotency.keys import from_form
from tests.acceptance.scenarios.forms.pages import TEMPLATES
from tests.acceptance.scenarios.site import KEY, REPLAYED, effect, problem, rows
from tests.acceptance.scenarios.ways import Reply, function, viewset

pytestmark = pytest.mark.usefixtures("committed", "database_cache")


class WrongPin(Exception):
    pass


class AgeForm(forms.Form):
    age = forms.IntegerField()


def returns(status):
    return lambda request: Reply(status)


def raises(error):
    def end(request):
        raise error

    return end


def shows_errors(template):
    def end(request):
        form = AgeForm(request.POST)
        form.is_valid()
        return render(request, template, {"form": form})

    return end


def masking(handler, policy):
    """Return a view whose project answers each exception with 200."""
    return viewset(handler, policy, get_exception_handler=lambda self: answer_200)


def answer_200(error, context):
    if not isinstance(error, IdempotencyError):
        return HttpResponse()
    return None


def releasing(status):
    return {"outcomes": OutcomeRules(by_status={status: Decision.RELEASE})}


# A client sends the contents A, A, B and A under one key. Each action shows in those for which the view runs.
RELEASED, SEALED, UNTIL_CORRECTED, PROVISIONAL, INTERRUPTED = "AABA", "A", "AB", "ABA", "A, interrupted"
ROLLED_BACK = "AABA, rolled back"

OF_SUCCESS = (RELEASED, RELEASED, SEALED, SEALED)
OF_REFUSAL = (RELEASED, RELEASED, UNTIL_CORRECTED, UNTIL_CORRECTED)
OF_FAILURE = (RELEASED, ROLLED_BACK, ROLLED_BACK, INTERRUPTED)
FORM = {"key": from_form}

# The view, how it ends, its policy, and what a client sees in each column.
ROWS = {
    "SUCCESS": (function, returns(201), releasing(201), OF_SUCCESS),
    "REFUSAL": (function, returns(400), {}, OF_REFUSAL),
    "FAILURE": (function, returns(500), {}, OF_FAILURE),
    "FORM_ERRORS": (function, shows_errors("fragment.html"), {}, OF_REFUSAL),
    "MASKED_REFUSAL": (masking, raises(Http404), {}, OF_REFUSAL),
    "MASKED_OWN": (masking, raises(WrongPin), {}, OF_SUCCESS),
    "MASKED_CRASH": (masking, raises(KeyError), {}, (RELEASED, ROLLED_BACK, "A, rolled back", INTERRUPTED)),
    "SINGLE_USE": (function, returns(400), FORM, OF_SUCCESS),
    "REPLACED": (function, shows_errors("page.html"), FORM, (PROVISIONAL, PROVISIONAL, SEALED, SEALED)),
}

# These come to their row only by a detour.
DETOURS = {
    "a raised refusal": (function, raises(Http404), {}, OF_REFUSAL),
    "a raised refusal in the REST framework": (viewset, raises(Http404), {}, OF_REFUSAL),
    "a refusal that a rule releases": (function, returns(400), releasing(400), (*OF_FAILURE[:3], UNTIL_CORRECTED)),
    "errors that a rule releases": (
        function,
        shows_errors("fragment.html"),
        releasing(400),
        (*OF_SUCCESS[:3], UNTIL_CORRECTED),
    ),
    "a form's failure": (function, returns(500), FORM, OF_FAILURE),
}


def count_in_cache():
    cache.set("runs", cache.get("runs", 0) + 1)


def save_and_send():
    effect()
    note_effect()  # as after a task has left, which even the rollback of a crash does not undo


COLUMNS = {"nothing": None, "incidental": count_in_cache, "effect": effect, "at_most_once": effect}


def send(site, name, key="a-key"):
    return site.client("ann").post("/things/", {"name": name, "_idempotency_key": key}, headers={KEY: f"{key}-2"})


def observe(site, way, end, policy, write):
    """Return for which contents the view runs, and what else tells the actions apart."""
    runs = []

    def handle(call):
        runs.append(call.data["name"])
        if write:
            write()
        return end(call.django_request)

    cache.clear()
    site.add(way(handle, policy))
    answers = [send(site, each) for each in "AABA"]
    seen = "".join(runs)
    kept = rows() + cache.get("runs", 0)
    if write and kept != len(runs):
        return f"{seen}, rolled back" if kept == 0 else f"{seen}, {kept} kept"
    if runs[:2] != ["A", "A"] and REPLAYED not in answers[1]:
        return f"{seen}, {problem(answers[1])}"
    return seen


def test_the_walk_has_each_row_and_each_column():
    assert ([*ROWS], tuple(COLUMNS)) == ([each.name for each in TABLE], Row._fields)


@pytest.mark.parametrize("mode", ["atomic", pytest.param("leased", marks=pytest.mark.wide)])
def test_each_cell_of_the_table(site, templates, case, mode):
    templates |= TEMPLATES
    for name, (way, end, policy, cells) in (ROWS | DETOURS).items():
        for (column, write), expected in zip(COLUMNS.items(), cells, strict=True):
            with case(f"{name}: {column}"):
                in_mode = policy | {"mode": column if column == "at_most_once" else mode}
                is_undone = (name, column) == ("MASKED_CRASH", "effect")
                assert observe(site, way, end, in_mode, save_and_send if is_undone else write) == expected


def fail_a_query():
    """Like a lock time-out, this is an error that the view catches, and that is no fault of the request."""
    with suppress(DatabaseError), transaction.atomic(), connection.cursor() as cursor:
        cursor.execute("SELECT no_such_column FROM auth_group")


def save_and_fail_a_query():
    effect()
    fail_a_query()


def break_transaction():
    effect()
    transaction.set_rollback(True)


def leave_block_open():
    transaction.atomic().__enter__()
    effect()


@pytest.mark.wide
def test_a_fault_of_the_transaction_comes_before_the_table(site, templates, case, mode):
    templates |= TEMPLATES
    errors = shows_errors("fragment.html")
    for write, end, status, expected in [
        (fail_a_query, returns(402), 402, ROLLED_BACK),
        (save_and_fail_a_query, returns(402), 402, UNTIL_CORRECTED),
        (save_and_fail_a_query, returns(201), 201, SEALED),
        (break_transaction, returns(201), 500, ROLLED_BACK),
        (break_transaction, returns(400), 400, ROLLED_BACK),
        (break_transaction, returns(409), 409, "A, rolled back"),
        (break_transaction, errors, 200, ROLLED_BACK),
        (leave_block_open, errors, 500, ROLLED_BACK),
    ]:
        with case(f"{write.__name__}: {status}"):
            assert observe(site, function, end, {"mode": mode}, write) == expected
            assert send(site, "C", key="another").status_code == status
