"""The package in a Python that lacks the names of POSIX, as on Windows."""

import subprocess
import sys

import pytest

from tests.support.repository.releases import ROOT

pytestmark = pytest.mark.wide

SCRIPT = """
import importlib, os, pkgutil, signal, sys
import django, pytest
from django.conf import settings

apps = ["django.contrib.admin", "django.contrib.auth", "django.contrib.contenttypes", "django_idempotency"]
settings.configure(INSTALLED_APPS=apps, IDEMPOTENCY={"PROMETHEUS": True})
# These choose their code by the name of the platform.
import celery.contrib.django.task, celery.signals, django.test, prometheus_client, concurrent.futures.thread

del os.fork, os.register_at_fork, os.getuid, os.geteuid, signal.SIGKILL, signal.SIGSTOP, signal.SIGALRM
posix_modules = ["fcntl", "grp", "pwd", "resource", "termios"]
sys.modules.update(dict.fromkeys(posix_modules))
django.setup()

import django_idempotency

for module in pkgutil.walk_packages(django_idempotency.__path__, "django_idempotency."):
    try:
        importlib.import_module(module.name)
    except ModuleNotFoundError as error:  # An extra may be missing.
        assert error.name not in posix_modules, module.name

with pytest.raises(ValueError, match="POSIX"):
    django_idempotency.failpoints.arm("before_seal:kill")
with pytest.raises(ValueError, match="POSIX"):
    django_idempotency.testing.RetrySafety().check("/", effects=int, kill=True)
"""


def test_each_module_imports_without_posix_and_what_needs_it_says_so():
    subprocess.run([sys.executable, "-c", SCRIPT], cwd=ROOT, check=True)
