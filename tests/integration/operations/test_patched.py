"""``op.patched``: runs that have begun keep their path through a deployment."""

from unittest.mock import Mock

import pytest

from django_idempotency.recovery.sweeping import SweepOutcome
from django_idempotency.testing import recover_operations, run_operation


@pytest.fixture
def deploy(workshop):
    """Returns a function that declares the operation anew. The change replaces one step, and adds another."""
    charge, first = Mock(side_effect=[TimeoutError, None]), workshop.declare(print)

    def deploy(is_new, **options):
        def pay(op):
            name = "new check" if is_new(op) else "old check"
            op.phase(name, lambda: workshop.effect(name))
            op.call("charge", charge)
            if is_new(op):
                op.phase("points", lambda: workshop.effect("points"))
            return op.finish(dict)

        return workshop.redeclare(first, pay, downstream_takes_keys=True, **options)

    return deploy


def old(op):
    return False


def patched(op):
    return op.patched("risk")


def cleaned_up(op):
    return True


@pytest.mark.parametrize(("begun", "resumed"), [(old, patched), (patched, patched), (patched, cleaned_up)])
def test_a_run_keeps_the_path_on_which_it_has_begun(workshop, deploy, begun, resumed):
    with pytest.raises(TimeoutError):
        run_operation(deploy(begun))
    deploy(resumed)
    assert recover_operations()[0].status == 201
    assert workshop.effects == (["old check"] if begun is old else ["new check", "points"])


def test_old_code_leaves_a_patched_run_to_the_new_code(workshop, deploy):
    with pytest.raises(TimeoutError):
        run_operation(deploy(patched))
    deploy(old, void=lambda op: op.finish(dict, status=409))
    workshop.lapse()
    assert (workshop.sweep_outcomes(), workshop.effects) == ([SweepOutcome.POSTPONED], ["new check"])


@pytest.mark.parametrize("begun", [old, patched])
def test_a_void_sees_which_path_the_operation_has_taken(deploy, begun):
    with pytest.raises(TimeoutError):
        run_operation(deploy(begun))
    deploy(patched, void=lambda op: op.finish(lambda: patched(op), status=409))
    assert recover_operations()[0].data is (begun is patched)


def test_patched_code_leaves_a_run_of_the_cleaned_up_code_to_that_code(workshop, deploy):
    with pytest.raises(TimeoutError):
        run_operation(deploy(cleaned_up))
    deploy(patched)
    workshop.lapse()
    assert (workshop.sweep_outcomes(), workshop.effects) == ([SweepOutcome.POSTPONED], ["new check"])
