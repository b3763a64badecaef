"""A team's test puts a mock in place of Celery's ``Task.retry``."""

from unittest.mock import patch

import pytest
from celery import Task
from celery.exceptions import Retry
from django.contrib.auth.models import Group

pytestmark = [pytest.mark.wide, pytest.mark.django_db(transaction=True)]


@pytest.mark.parametrize("how", ["return_value", "side_effect"])
def test_a_bare_retry_that_a_mock_returns_or_raises_ends_the_task(worker, how):
    def ship(self, order):
        Group.objects.create(name="rolled back")
        raise self.retry()

    worker.declare(ship, f"mocked_{how}", bind=True).delay(7)
    with patch.object(Task, "retry", **{how: Retry()}), pytest.raises(Retry):
        worker.work()
    assert not Group.objects.exists()


def test_a_task_goes_on_if_the_mock_of_retry_returns_nothing(worker):
    worker.declare(lambda self, order: self.retry(throw=False) or "done", "mocked_none", bind=True).delay(7)
    with patch.object(Task, "retry", return_value=None):
        assert worker.work() == "done"
