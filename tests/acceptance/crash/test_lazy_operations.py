"""A worker dies after its charge, and the next process has not carried out the lazy import of the operation."""

import json
import os
import signal
import subprocess
import sys

import pytest

from tests.support.repository.releases import ROOT

pytestmark = pytest.mark.full

SETTINGS = """
SECRET_KEY = "not secret"
ALLOWED_HOSTS = ["testserver"]
DATABASES = {"default": {"ENGINE": "django.db.backends.sqlite3", "NAME": "shop.sqlite3"}}
INSTALLED_APPS = ["django.contrib.auth", "django.contrib.contenttypes", "django_idempotency", "shop"]
ROOT_URLCONF = "shop.urls"
IDEMPOTENCY = {"FAILPOINTS_ENABLED": True}
"""

URLS = """
from django.http import JsonResponse
from django.urls import path
from django_idempotency import IdempotencyMode
from django_idempotency.http import idempotent_view
{imports}

@idempotent_view(mode=IdempotencyMode.PHASED, scope=lambda request: "ann")
def view(request):
    answer = {operation}()
    return JsonResponse(answer.data, status=answer.status)

urlpatterns = [path("pay/", view)]
"""

CHECKOUT = """
from pathlib import Path
from django.contrib.auth.models import Group
from django_idempotency.operations import operation

@operation("shop.pay", downstream_takes_keys=True)
def pay(op):
    op.call("charge", lambda key: Path("charges", key).touch())
    return op.finish(lambda: {"id": Group.objects.create(name="booked").pk}, status=201)
"""

SET_UP = "import django; django.setup()\n"
PAY = """
from django.test import Client
print(Client().post("/pay/", {}, "application/json", headers={"Idempotency-Key": "a-key"}).status_code)
"""
LET_LEASE_LAPSE = """
from datetime import timedelta
from django.utils.timezone import now
from django_idempotency.models import IdempotencyKey
assert IdempotencyKey.objects.update(lease_expires_at=now() - timedelta(minutes=5)) == 1
"""
SWEEP = "from django.core.management import call_command; call_command('idempotency', 'sweep')\n"
REPORT = """
import json, sys
from django.contrib.auth.models import Group
print(json.dumps({"booked": Group.objects.count(), "has_library": "this" in sys.modules}))
"""

IMPORTS = {
    "lazy from": ("lazy import this\nlazy from .checkout import pay", "pay", "normal"),
    "lazy module": ("lazy from . import checkout", "checkout.pay", "normal"),
    "through a package that is no app": ("lazy from services import pay", "pay", "normal"),
    "after an import that fails": ("lazy from .broken import other\nlazy from .checkout import pay", "pay", "normal"),
    "all imports lazy": ("from .checkout import pay", "pay", "all"),
}


@pytest.mark.parametrize(("way", "by"), [*((way, "sweeper") for way in IMPORTS), ("lazy from", "retry")])
def test_the_payment_of_a_lazily_imported_operation_is_booked(tmp_path, way, by):
    imports, operation, laziness = IMPORTS[way]
    finish = SWEEP if by == "sweeper" else PAY
    files = {
        "settings.py": SETTINGS,
        "shop/__init__.py": "",
        "shop/urls.py": URLS.format(imports=imports, operation=operation),
        "shop/checkout.py": CHECKOUT,
        "shop/broken.py": "raise RuntimeError",
        "services/__init__.py": "lazy from .checkout import pay",
        "services/checkout.py": CHECKOUT,
    }
    for folder in ("shop", "services", "charges"):
        (tmp_path / folder).mkdir()
    for name, source in files.items():
        (tmp_path / name).write_text(source)

    def run(script, **variables):
        environment = os.environ | {"PYTHONPATH": str(ROOT), "DJANGO_SETTINGS_MODULE": "settings", **variables}
        command = [sys.executable, "-X", f"lazy_imports={laziness}", "-c", SET_UP + script]
        return subprocess.run(command, cwd=tmp_path, env=environment, capture_output=True, text=True, check=False)

    migrate = "from django.core.management import call_command; call_command('migrate')\n"
    worker = run(migrate + PAY, IDEMPOTENCY_FAILPOINTS="after_call:kill")
    assert worker.returncode == -signal.SIGKILL, worker.stderr
    assert len(list((tmp_path / "charges").iterdir())) == 1

    successor = run(LET_LEASE_LAPSE + finish + REPORT)
    assert successor.returncode == 0, successor.stderr
    assert json.loads(successor.stdout.splitlines()[-1]) == {"booked": 1, "has_library": False}, successor.stdout
    assert len(list((tmp_path / "charges").iterdir())) == 1
