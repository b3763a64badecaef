"""After ``import django_idempotency``, each documented module is an attribute, which is imported on first use."""

import re

import pytest

from tests.support.processes.interpreters import python

from .import_helpers import REFERENCE, SET_UP

pytestmark = pytest.mark.wide


def test_a_documented_module_is_imported_when_its_attribute_is_first_used():
    script = """
assert "django_idempotency.functions" not in sys.modules
print(django_idempotency.functions.once.__name__, django_idempotency.monitoring.reconciling.Reconciliation.__name__)
"""
    ran = python(SET_UP + script)
    assert (ran.stderr, ran.stdout) == ("", "once Reconciliation\n")


def test_each_module_of_the_reference_is_an_attribute():
    """Stand-ins are imported, because some modules need an extra, and one module would import another."""
    modules = re.findall(r"^\| `(django_idempotency\.[\w.]+)` \|", REFERENCE, re.MULTILINE)
    assert len(modules) > 20
    script = f"""
import django_idempotency.monitoring, sys
from types import ModuleType
for name in {[*modules, "django_idempotency.models"]}:
    stand_in = sys.modules[name] = ModuleType(name)
    assert eval(name) is stand_in, name
"""
    assert python(script).stderr == ""


def test_an_unknown_name_and_a_module_without_its_extra_are_no_attributes():
    script = """
sys.modules["ninja"] = None
print(hasattr(django_idempotency, "misspelled"), hasattr(django_idempotency, "ninja"))
try:
    from django_idempotency import ninja
except ImportError as error:
    print(error.name)
"""
    ran = python(SET_UP + script)
    assert (ran.stderr, ran.stdout.split()[:2]) == ("", ["False", "False"])
    assert "django_idempotency" not in ran.stdout.split()[2], "The error must name what is missing."


def test_a_module_that_needs_an_app_or_the_setup_of_django_is_no_attribute_without_it():
    before_setup = 'import django_idempotency\nprint(hasattr(django_idempotency, "functions"))'
    ran = python(before_setup + SET_UP + 'print(hasattr(django_idempotency, "admin"))')
    assert (ran.stderr, ran.stdout.split()) == ("", ["False", "False"])
