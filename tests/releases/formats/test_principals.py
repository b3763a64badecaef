import pytest
from django.core.exceptions import ImproperlyConfigured

from django_idempotency.formats.principals import rename_principals
from django_idempotency.functions import once
from django_idempotency.models import IdempotencyKey

pytestmark = [pytest.mark.wide, pytest.mark.django_db]


@once(key="{caller}", tenant="{caller}")
def work(caller):
    return None


def test_the_conversion_asks_about_users_whose_name_may_have_changed_and_about_no_others():
    for caller in ("TokenUser:7", "auth.user:1", "tenant:5", "Acme"):
        work(caller)
    with pytest.raises(ImproperlyConfigured, match=r"kinds \['TokenUser'\]"):
        rename_principals(IdempotencyKey.objects.all())
