"""Tests that reach few of the project's handlers. Two classes, so that a parallel run has two processes."""

from django.contrib.auth.models import User
from django.test import TestCase

from django_idempotency.testing.repeated_request import client_of


class Rehearsed(TestCase):
    def test_a_success_and_a_refusal_reach_their_handlers(self):
        self.client.force_login(User.objects.create(username="customer"))
        assert self.client.post("/create").status_code == 201
        assert self.client.post("/invalid").status_code == 400

    def test_other_requests_reach_no_protected_handler(self):
        self.client.force_login(User.objects.create(username="customer"))
        assert self.client.get("/upload").status_code == 405
        assert self.client.post("/missing").status_code == 404
        assert self.client.post("/visit").status_code == 200


class Checked(TestCase):
    def test_the_client_of_a_check_reaches_a_handler(self):
        assert client_of(User.objects.create(username="customer")).post("/echo").status_code == 200
