"""Settings as the environment delivers them."""

import os
import subprocess
import sys
from datetime import timedelta

import pytest

from django_idempotency import IdempotencyMode
from django_idempotency.conf import current, problems
from django_idempotency.scopes import by_user


def test_a_duration_may_be_text_or_seconds(settings, subtests):
    cases = ["24h", " 1d\n", "23h 60m", "1 day", "86400", 86400, 86400.0, "P1D", "24:00:00", "1 day, 0:00:00"]
    for value in cases:
        with subtests.test(value=value):
            settings.IDEMPOTENCY = {"MAX_RETENTION": value, "LEASE": value}
            assert current().MAX_RETENTION == current().LEASE == timedelta(days=1)


def test_a_text_becomes_the_value_of_its_setting(settings, subtests):
    cases = [
        ("REQUIRED", "False", False),
        ("REFUSE_LATE", "on", True),
        ("MODE", "LEASED", IdempotencyMode.LEASED),
        ("MAX_RESPONSE_BYTES", "0", 0),
        ("METHODS", "post, PUT,", {"POST", "PUT"}),
        ("REPLAY_HEADERS", ["Location", " ETag"], ("location", "etag")),
        ("UNPROTECTED", "/a/,/b/", ("/a/", "/b/")),
        ("ADMIN_DATABASES", "default", ("default",)),
        ("USING", "default", "default"),
        ("SCOPE", "django_idempotency.scopes.by_user", by_user),
    ]
    for name, text, value in cases:
        with subtests.test(name=name, text=text, value=value):
            settings.IDEMPOTENCY = {name: text}
            assert getattr(current(), name) == value


def test_a_doubtful_text_is_refused_by_the_name_of_its_setting(settings, subtests):
    cases = [
        *(("RETENTION", value) for value in ("", "1M", "86,400", "-1h", "1h30", "9" * 30, float("nan"))),
        ("METHODS", ""),
        ("SCOPE", "nowhere.scope"),
        ("BODY_CODEC", "os.getcwd"),
    ]
    for name, value in cases:
        with subtests.test(name=name, value=value):
            settings.IDEMPOTENCY = {name: value}
            ((message, _hint),) = problems()
            assert name in message


MODELS = """
from django.contrib.contenttypes.models import ContentType
from django_idempotency import BodyCodec, IdempotencyPolicy
from django_idempotency.conf import current

early = current().resolve(IdempotencyPolicy())
codec = BodyCodec(bytes.upper, bytes.lower)
def scope(request): return f"tenant:{request}"
"""

PROGRAM = """
import django
from django.conf import settings

settings.configure(
    INSTALLED_APPS=["django_idempotency", "django.contrib.contenttypes", "shop"],
    IDEMPOTENCY={"SCOPE": "shop.models.scope", "BODY_CODEC": "shop.models.codec"},
)
django.setup()
from shop.models import current, early, scope
print(early.scope(7), early.body_codec.pack(b"a"), current().SCOPE is scope)
"""


@pytest.mark.wide
def test_a_dotted_path_may_lead_to_models_that_read_the_settings_themselves(tmp_path):
    (tmp_path / "shop").mkdir()
    (tmp_path / "shop/models.py").write_text(MODELS)
    environment = {**os.environ, "PYTHONPATH": os.pathsep.join([str(tmp_path), *sys.path])}
    assert (
        subprocess.check_output([sys.executable, "-c", PROGRAM], env=environment, text=True) == "tenant:7 b'A' True\n"
    )
