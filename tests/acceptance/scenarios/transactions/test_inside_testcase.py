"""Inside Django's own TestCase nothing of a project's tests changes. What else works there, the table says."""

from django.contrib.auth.models import User
from django.db import connection, transaction
from django.test import TestCase, override_settings
from django.urls import path

from example_project.payments.models import Transfer
from tests.acceptance.scenarios.site import KEY, Handling, effect, records, rows
from tests.acceptance.scenarios.table import answers, raises
from tests.acceptance.scenarios.ways import Reply, function, viewset
from tests.support.sites.modes import TRANSACTIONAL


class Routes:
    """One endpoint a way and mode: ``/viewset/atomic/`` and so on."""

    def __init__(self, *does):
        self.handler = Handling(*does)
        self.urlpatterns = [
            path(f"{name}/{mode.value}/", way(self.handler, {"mode": mode}, f"{name}_{mode.value}"))
            for name, way in (("viewset", viewset), ("function", function))
            for mode in TRANSACTIONAL
        ]

    def __iter__(self):
        for pattern in self.urlpatterns:
            yield f"/{pattern.pattern}"


class InsideATestCase(TestCase):
    @classmethod
    def setUpTestData(cls):
        cls.ann = User.objects.create(username="ann")
        effect("of the class")

    def setUp(self):
        self.client.force_login(self.ann)
        self.client.raise_request_exception = False

    def send(self, to, key="k", **body):
        return self.client.post(to, body, content_type="application/json", headers={KEY: key})

    def test_a_server_error_takes_the_views_writes_and_nothing_of_the_tests(self):
        routes = Routes(answers(503))
        with override_settings(ROOT_URLCONF=routes):
            for to in routes:
                effect("of the test")
                before = rows()
                assert self.send(to).status_code == 503
                assert (rows(), records()) == (before, 0)

    def test_a_refusal_is_recorded_with_the_views_writes(self):
        routes = Routes(answers(400))
        with override_settings(ROOT_URLCONF=routes):
            for number, to in enumerate(routes, 1):
                before = rows()
                assert [self.send(to).status_code for _ in range(2)] == [400, 400]
                assert (rows(), records()) == (before + 1, number)

    def test_settings_of_the_session_are_as_they_were(self):
        if connection.vendor != "postgresql":
            self.skipTest("speaks PostgreSQL")
        names = ("lock_timeout", "idle_in_transaction_session_timeout", "synchronous_commit", "enable_seqscan")
        before = [self.show(name) for name in names]
        routes = Routes(answers(), answers(400), raises(RuntimeError))
        with override_settings(ROOT_URLCONF=routes):
            for to in routes:
                self.send(to)
                assert [self.show(name) for name in names] == before

    def show(self, name):
        with connection.cursor() as cursor:
            cursor.execute(f"SHOW {name}")
            return cursor.fetchone()[0]

    def test_a_block_of_the_tests_own_around_the_request_is_loud(self):
        routes = Routes(lambda call: Reply(201, {"done": True}))
        with override_settings(ROOT_URLCONF=routes):
            for to in routes:
                with transaction.atomic():
                    assert self.send(to).status_code == 500
        assert (routes.handler.entered, records()) == (0, 0)

    def test_what_one_test_records_the_next_does_not_find(self):
        """With its twin below: whichever runs second would find the other's record."""
        assert records() == 0
        self.record()

    def test_what_the_next_test_records_this_one_does_not_find(self):
        assert records() == 0
        self.record()

    def record(self):
        routes = Routes(answers())
        with override_settings(ROOT_URLCONF=routes):
            for to in routes:
                assert self.send(to).status_code == 201
        assert Transfer.objects.exclude(memo="of the class").count() == len(routes.urlpatterns)
