import pytest

from django_idempotency.internals.django.proofs import prove_names

pytestmark = pytest.mark.wide


@pytest.mark.parametrize(
    "setting",
    [
        {"SESSION_SERIALIZER": "django.contrib.sessions.serializers.PickleSerializer"},
        {"FORM_RENDERER": "django.forms.renderers.DjangoDivFormRenderer"},
    ],
    ids=["sessions", "forms"],
)
def test_the_proofs_import_no_class_that_an_unused_setting_still_names(settings, setting):
    for name, value in setting.items():
        setattr(settings, name, value)
    assert prove_names.__wrapped__() is None
