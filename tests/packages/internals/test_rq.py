"""What ``internals/rq.py`` expects of RQ and django-rq."""

from unittest import mock

import pytest

from django_idempotency.internals.rq import find_needed_ids, has_id, waits_for_commit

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
    with mock.patch.object(job, "fetch_dependencies", return_value=[]):
        assert find_needed_ids(job) == {"receipt-1", "invoice-1"}
