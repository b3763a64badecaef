"""Usual ways to test healthy views. Each test passes with and without a rehearsal."""

import json
import logging
from unittest import mock

import pytest
from asgiref.sync import async_to_sync
from django.contrib.auth.models import Group, User
from django.db import IntegrityError, transaction
from django.test import TestCase, TransactionTestCase

from django_idempotency.testing import AsyncClient, Client

from . import urls


class Ordinary:
    def setUp(self):
        self.user = user = User.objects.create(username="customer")
        self.client.force_login(user)
        self.async_client.force_login(user)

    def test_an_integrity_error_is_expected_around_atomic(self):
        self.client.post("/unique")
        with pytest.raises(IntegrityError), transaction.atomic():
            self.client.post("/unique")
        assert Group.objects.count() == 1

    def test_the_block_of_the_test_rolls_back_a_request(self):
        with transaction.atomic():
            assert self.client.post("/create").status_code == 201
            assert async_to_sync(self.async_client.post)("/echo").status_code == 200
            with pytest.raises(RuntimeError, match="durable"), transaction.atomic(durable=True):
                pass
            transaction.set_rollback(True)
        assert not Group.objects.exists()

    def test_clients_that_send_keys_work_in_a_block(self):
        client, async_client = Client(), AsyncClient()
        client.force_login(self.user)
        async_client.force_login(self.user)
        with transaction.atomic():
            assert client.post("/create").status_code == 201
            assert async_to_sync(async_client.post)("/echo").status_code == 200

    def test_the_refusal_of_its_own_key_is_expected(self):
        assert Client().post("/contact").status_code == 403

    def test_an_error_of_a_mock_reaches_the_test(self):
        with mock.patch.object(urls, "ship", side_effect=TimeoutError) as ship, pytest.raises(TimeoutError):
            self.client.post("/shipping")
        ship.assert_called_once()

    def test_an_error_becomes_a_500(self):
        self.client.raise_request_exception = False
        with mock.patch.object(urls, "ship", side_effect=TimeoutError):
            assert self.client.post("/shipping").status_code == 500

    def test_a_view_answers_502(self):
        with mock.patch.object(urls, "ship", side_effect=ConnectionError) as ship:
            assert self.client.post("/shipping").status_code == 502
        ship.assert_called_once()

    def test_a_mock_is_called_once(self):
        with mock.patch.object(urls, "ship") as ship:
            assert self.client.post("/shipping").status_code == 200
        ship.assert_called_once()

    def test_the_log_has_one_line(self):
        with self.assertLogs(level=logging.INFO) as logs:
            self.client.post("/decline")
        assert logs.output == ["WARNING:django.request:Payment Required: /decline"]

    def test_on_commit_is_mocked_to_run_at_once(self):
        with mock.patch("django.db.transaction.on_commit", lambda hook: hook()):
            assert self.client.post("/timely").status_code == 200

    def test_a_mocked_queue_hides_an_early_task(self):
        with mock.patch.object(urls, "notify") as notify:
            self.client.post("/early")
        notify.delay.assert_called_once()

    def test_a_webhook_needs_its_signature(self):
        body = json.dumps({"id": "evt_1"})
        assert self.client.post("/webhook", body, "application/json").status_code >= 400
        assert self.client.post("/webhook", body, "application/json", headers=urls.signature.sign(body)).json() == {}


class InTestCase(Ordinary, TestCase):
    def test_hooks_are_counted(self):
        with self.captureOnCommitCallbacks(execute=True) as hooks:
            self.client.post("/timely")
        assert hooks == [urls.notify.delay]

    def test_queries_are_counted_in_a_block(self):
        with transaction.atomic(), self.assertNumQueries(3):
            self.client.post("/create")


class InTransactionTestCase(Ordinary, TransactionTestCase):
    pass
