"""A project that caps the queries of each request."""

from django.contrib.auth.models import User
from django.db import connection
from django.test import TestCase
from django.test.utils import CaptureQueriesContext


class Capped(TestCase):
    def test_an_order_needs_few_queries(self):
        self.client.force_login(User.objects.create(username="customer"))
        with CaptureQueriesContext(connection) as queries:
            assert self.client.post("/create").status_code == 201
        assert len(queries) <= 4
