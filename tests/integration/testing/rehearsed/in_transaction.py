import pytest
from django.contrib.auth.models import User
from django.core.exceptions import ImproperlyConfigured
from django.test import TestCase, modify_settings


@modify_settings(MIDDLEWARE={"append": "rehearsed.urls.in_transaction"})
class UnderATransaction(TestCase):
    def test_each_request_with_a_key_fails(self):
        self.client.force_login(User.objects.create(username="customer"))
        for url in ("/create", "/decline", "/kept_pin"):
            with pytest.raises(ImproperlyConfigured, match="is open around"):
                self.client.post(url)
