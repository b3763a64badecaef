"""What ``internals/rq.py`` expects of RQ and django-rq."""

from unittest import mock

import pytest

from django_idempotency.internals.rq import has_id, list_dependencies, waits_for_commit

pytestmark = pytest.mark.full


@pytest.fixture
def build_queue(settings):
    settings.RQ_QUEUES = {}
    queues = pytest.importorskip("django_rq.queues")
    return lambda **options: queues.DjangoRQ(connection=mock.MagicMock(), **options)


def test_a_queue_waits_for_the_commit_by_default(build_queue):
    assert waits_for_commit(build_queue())
    assert not waits_for_commit(build_queue(commit_mode="auto"))


def test_a_new_job_has_no_id_unless_it_was_given_one(build_queue):
    assert not has_id(build_queue().create_job(print))
    assert has_id(build_queue().create_job(print, job_id="receipt-1"))


def test_a_job_needs_its_dependencies(build_queue):
    job = build_queue().create_job(print, job_id="receipt-1", depends_on="invoice-1")
    assert list_dependencies(job) == ["invoice-1"]
