"""``internals/README.md`` lists what ``internals/patching.py`` installs, and nothing else patches the whole process."""

import ast
import json
import os
import re
import subprocess
import sys

import pytest

from django_idempotency.claims.queue_calls import _MAY_BE_INHERITED, _METHODS

from .fence import PACKAGE

pytestmark = pytest.mark.full

PROJECT = """
import contextlib, importlib, json, sys, django
from django.conf import settings
from django_idempotency.internals import patching

installed, install = [], patching.install

def install_and_note(owner, name, value, **options):
    installed.append((getattr(owner, "__name__", type(owner).__name__), name))
    install(owner, name, value, **options)

patching.install = install_and_note
sys.argv[1:] = ["idempotency"]
settings.configure(
    SECRET_KEY="secret",
    INSTALLED_APPS=["django.contrib.auth", "django.contrib.contenttypes", "django_idempotency", "django_q"],
    DATABASES={"default": {"ENGINE": "django.db.backends.sqlite3", "NAME": ":memory:"}},
    ROOT_URLCONF=__name__,
    SESSION_SAVE_EVERY_REQUEST=True,
    IDEMPOTENCY={"COUNTS": False},
    HUEY={"immediate": True},
    RQ_QUEUES={},
)
urlpatterns = []
django.setup()

import django.core.mail.backends.smtp
from django.contrib.sessions.backends.base import SessionBase
from django.core.management import call_command
from django.urls import path
from rest_framework.views import APIView
from django_idempotency import celery_tasks, ninja
from django_idempotency.claims import queue_calls
from django_idempotency.functions import once
from django_idempotency.internals import celery_calls
from django_idempotency.internals.django.sessions import prevent_saving
from django_idempotency.monitoring import prometheus
from django_idempotency.urls import protect

for name, _, _ in queue_calls._METHODS:
    with contextlib.suppress(ModuleNotFoundError):  # Some brokers need a client, such as boto3.
        importlib.import_module(name)
call_command("migrate", verbosity=0)
once(key="{order}", name="claim")(lambda order: None)(1)
celery_calls.watch_results(print, print)
prevent_saving(SessionBase())
protect([path("", type("Orders", (APIView,), {"post": lambda self, request: None}).as_view())], mode="atomic")
print(json.dumps({"installed": installed, "modules": [*sys.modules]}))
"""


def list_installed(folder):
    """Add the methods of the queues that this environment lacks."""
    environment = os.environ | {"IDEMPOTENCY_REHEARSE": "1", "PROMETHEUS_MULTIPROC_DIR": str(folder)}
    output = subprocess.check_output([sys.executable, "-c", PROJECT], env=environment, text=True)
    found = json.loads(next(line for line in output.splitlines() if line.startswith("{")))
    installed = {tuple(each) for each in found["installed"]}
    for module, methods, _ in _METHODS:
        for method in methods.split():
            if module not in found["modules"] or method in _MAY_BE_INHERITED:
                owner, _, name = method.rpartition(".")
                installed.add((owner or module, name))
    return installed


def test_the_table_has_each_installed_patch_and_no_other(tmp_path):
    for module in ("django_q", "ninja"):
        pytest.importorskip(module)
    table = (PACKAGE / "internals/README.md").read_text().split("\n## ")[1]
    cells = re.findall(r"^\| (.*?) \|", table, re.MULTILINE)[1:]
    unlisted = installed = list_installed(tmp_path)
    for cell in cells:
        words = set(re.findall(r"`(.*?)`", cell))
        listed = {each for each in installed if ".".join(each) in words or words.issuperset(each)}
        assert listed, cell
        assert words <= {word for each in listed for word in (*each, ".".join(each))}, cell
        unlisted = unlisted - listed
    assert unlisted == set()


def find_patches_by_hand(tree):
    """Yield the lines that set an attribute of a class or a module which is imported from another package."""
    imports = [node for node in ast.walk(tree) if isinstance(node, ast.Import | ast.ImportFrom)]
    foreign = {each.asname or each.name for node in imports if not getattr(node, "level", 0) for each in node.names}
    for node in ast.walk(tree):
        match node:
            case ast.Attribute(owner, ctx=ast.Store()) | ast.Call(ast.Name("setattr"), [owner, *_]):
                if ast.unparse(owner).partition(".")[0] in foreign:
                    yield ast.unparse(node)


def test_no_module_patches_another_package_by_hand():
    by_hand = "from django.views import View\nView.dispatch = None\nsetattr(View, 'setup', None)"
    assert len([*find_patches_by_hand(ast.parse(by_hand))]) == 2
    found = {each for path in PACKAGE.rglob("*.py") for each in find_patches_by_hand(ast.parse(path.read_bytes()))}
    assert found == {"SyncToAsync.threadlocal.task_context"}  # It belongs to one thread.
