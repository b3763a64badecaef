"""What ``manage.py check`` says of operations that are declared in a way that cannot end well."""

from __future__ import annotations

from datetime import timedelta
from functools import partial

import pytest

from django_idempotency.operations import operation
from django_idempotency.operations.checks import check_operations
from django_idempotency.operations.definitions import registry

pytestmark = pytest.mark.django_db


@pytest.fixture
def faults(no_operations):
    """The ids of what is said of an operation that is declared like this."""

    def faults(**terms):
        operation("tests.checked", **terms)(lambda op: op.finish(dict))
        messages = check_operations()
        assert all(message.obj == "tests.checked" and message.hint for message in messages)
        return {message.id.removeprefix("django_idempotency.") for message in messages}

    return faults


@pytest.mark.parametrize(
    ("call_timeout", "said"),
    [(timedelta(minutes=14), set()), (timedelta(minutes=15), {"W040"}), (timedelta(hours=1), {"W040"})],
)
def test_a_call_that_outlasts_the_renewal_of_its_lease(faults, call_timeout, said):
    assert faults(call_timeout=call_timeout, downstream_takes_keys=True) == said


def test_the_cap_that_counts_is_the_projects(faults, settings):
    settings.IDEMPOTENCY = {"RENEWAL_CAP": timedelta(hours=2)}
    assert faults(call_timeout=timedelta(hours=1), downstream_takes_keys=True) == set()


# Three quarters of it, against a lease of 30 s, stale_after of 20 s and a minute until the next sweep.
@pytest.mark.parametrize(("remembered", "said"), [(148, set()), (146, {"W041"}), (1, {"W041"})])
def test_a_call_that_no_sweeper_reaches_in_time(faults, remembered, said):
    assert faults(downstream_takes_keys=True, downstream_retention=timedelta(seconds=remembered)) == said


@pytest.mark.parametrize(("kept", "said"), [(timedelta(days=1), set()), (timedelta(hours=23), {"W044"})])
def test_a_key_that_another_system_remembers_for_longer(faults, kept, said):
    assert faults(downstream_takes_keys=True, retention=kept) == said


@pytest.mark.wide
def test_the_hint_of_w044_names_all_that_a_retention_of_45_days_needs(no_operations, settings):
    long = timedelta(days=45)
    declare = partial(operation, "tests.checked", downstream_takes_keys=True, downstream_retention=long)
    declare()(lambda op: op.finish(dict))
    (warning,) = check_operations()
    assert "45 days" in warning.msg
    assert "MAX_RETENTION" in warning.hint

    del registry["tests.checked"]
    declare(retention=long)(lambda op: op.finish(dict))
    settings.IDEMPOTENCY = {"MAX_RETENTION": long}
    assert check_operations() == []


@pytest.mark.wide
def test_an_operation_that_exceeds_max_retention_is_reported_without_a_traceback(faults):
    assert faults(retention=timedelta(days=45)) == {"E021"}


# Half of it, against stale_after of 20 s and a minute until the next sweep.
@pytest.mark.wide
@pytest.mark.parametrize(("kept", "said"), [(160, set()), (159, {"W061"})])
def test_a_record_that_may_expire_while_its_client_waits(faults, kept, said):
    assert faults(retention=timedelta(seconds=kept)) == said


def test_what_is_a_persons_anyway_needs_no_time(faults):
    assert faults(downstream_retention=timedelta(seconds=1)) == set()


def test_faults_of_the_settings_come_first(faults, settings):
    settings.IDEMPOTENCY = {"LAESE": 1}
    assert faults(call_timeout=timedelta(hours=1)) == set()


def test_the_example_has_none():
    assert check_operations() == []
