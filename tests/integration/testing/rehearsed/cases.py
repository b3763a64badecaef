from io import BytesIO

import pytest
from django.contrib.auth.models import Group, User
from django.core import mail
from django.test import SimpleTestCase, TestCase, TransactionTestCase, override_settings
from rest_framework.test import APIClient

from django_idempotency.testing import RetrySafety

from .urls import seen


class Protected(TestCase):
    def setUp(self):
        self.user = User.objects.create(username="customer")
        self.client.force_login(self.user)
        self.async_client.force_login(self.user)

    def test_the_test_gets_the_first_response(self):
        client = APIClient()
        assert client.post("/create").status_code == 403
        client.force_authenticate(self.user)
        assert client.post("/create", {"item": 7}, format="json").data == {"id": Group.objects.get().pk}

    def test_an_upload_arrives_whole(self):
        assert self.client.post("/upload", {"file": BytesIO(b"invoice")}).json() == {"text": "invoice"}

    async def test_an_async_body_arrives_whole(self):
        response = await self.async_client.post("/echo", "invoice", "text/plain")
        assert response.json() == {"body": "invoice"}

    def test_no_query_is_added_where_they_are_counted(self):
        with self.assertNumQueries(3):
            self.client.post("/counted")

    def test_each_view_answers_as_without_a_key(self):
        assert self.client.delete("/create").status_code == 201
        statuses = {"/decline": 402, "/invalid": 400, "/nowhere": 404, "/form": 200, "/deactivate": 200}
        assert {url: self.client.post(url).status_code for url in statuses} == statuses

    def test_the_test_gets_the_error_that_a_key_causes(self):
        with pytest.raises(RuntimeError, match="durable"):
            self.client.post("/durable")

    def test_the_test_gets_the_refusal_that_a_key_causes(self):
        assert APIClient().post("/contact").status_code == 403

    def test_a_refusal_keeps_its_write(self):
        for url in ("/pin", "/raised", "/rolled_back", "/kept_pin"):
            assert self.client.post(url).status_code == 403
        assert Group.objects.count() == 3
        assert self.client.post("/pin", {"pin": "1234"}).status_code == 200

    def test_only_a_sealed_502_keeps_its_write(self):
        assert self.client.post("/outage").status_code == 502
        assert not Group.objects.exists()
        assert self.client.post("/kept_outage").status_code == 502
        assert Group.objects.count() == 1

    def test_a_query_after_a_caught_error_fails(self):
        Group.objects.create(name="unique")
        self.client.raise_request_exception = False
        assert self.client.post("/caught").status_code == 500

    def test_eager_tasks_run(self):
        with self.captureOnCommitCallbacks(execute=True):
            assert [self.client.post(url).status_code for url in ("/early", "/timely")] == [200, 200]

    def test_requests_that_need_no_look(self):
        Group.objects.create()
        assert self.client.delete("/remove").status_code == 204
        assert self.client.patch("/create").status_code == 405
        assert self.client.post("/excluded").status_code == 200
        assert self.client.post("/logout").status_code == 302

    @override_settings(ADMINS=["admin@example.com"])
    def test_retry_safety_does_not_count_the_mails_about_its_own_failures(self):
        RetrySafety().check("/checked", {"item": 7}, user=self.user, effects=Group.objects.count, at_once=1)
        assert mail.outbox == []

    def test_retry_safety_arranges_its_own_retries(self):
        RetrySafety().check("/checked", {"item": 7}, user=self.user, effects=Group.objects.count, at_once=1)


class Unprotected(TransactionTestCase):
    def test_rows_and_mails_of_a_second_run_are_discarded(self):
        self.client.post("/unprotected")
        assert (Group.objects.count(), len(mail.outbox)) == (1, 1)

    async def test_rows_of_a_second_async_run_are_discarded(self):
        await self.async_client.post("/unprotected")
        assert await Group.objects.acount() == 1


class WithoutDatabase(SimpleTestCase):
    def setUp(self):
        seen.clear()

    def test_a_retry_has_the_key_cookies_and_body_of_the_first_attempt(self):
        self.client.post("/visit", {"page": 1})
        first, retry = seen
        assert first == retry
        assert self.client.cookies["visits"].value == "1"

    async def test_an_async_retry_has_the_cookies_of_the_first_attempt(self):
        self.async_client.cookies["visits"] = "7"
        await self.async_client.post("/visit", {"page": 1})
        first, retry = seen
        assert first == retry

    def test_a_key_of_the_test_is_kept(self):
        self.client.post("/visit", headers={"Idempotency-Key": "mine"})
        assert [key for key, _, _ in seen] == ["mine", "mine"]

    def test_a_read_is_sent_once_without_a_key(self):
        self.client.get("/visit")
        assert seen == [(None, None, b"")]
