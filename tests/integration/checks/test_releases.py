"""What the package says of a release of Django that it has not been tested with."""

import tomllib

import django
import pytest
from django.core.checks import run_checks
from django.core.exceptions import ImproperlyConfigured
from django.core.handlers.base import BaseHandler

from django_idempotency.check_ids import short_id
from django_idempotency.checks.releases import TESTED_DJANGO
from django_idempotency.functions import once
from django_idempotency.internals.django.proofs import prove_names
from tests.support.repository.releases import ROOT

pytestmark = pytest.mark.wide

MAJOR, MINOR = TESTED_DJANGO


@pytest.mark.parametrize(
    ("release", "warns"), [((MAJOR, MINOR, 99), False), ((MAJOR, MINOR + 1, 0), True), ((MAJOR + 1, 0, 0), True)]
)
def test_only_a_newer_feature_release_of_django_gets_a_warning(monkeypatch, release, warns):
    monkeypatch.setattr(django, "VERSION", (*release, "final", 0))
    messages = [each for each in run_checks(tags=["idempotency"], databases=[]) if short_id(each) == "W099"]
    assert [(each.is_serious(), "IDEMPOTENCY_REHEARSE" in each.hint) for each in messages] == [(False, True)] * warns


def test_the_tested_django_is_the_newest_classifier_and_is_no_upper_bound():
    project = tomllib.loads((ROOT / "pyproject.toml").read_text())["project"]
    releases = [each.rpartition(" ")[2] for each in project["classifiers"] if each.startswith("Framework :: Django ::")]
    assert max(tuple(map(int, each.split("."))) for each in releases) == TESTED_DJANGO
    assert [each for each in project["dependencies"] if each.startswith("django") and "<" in each] == []


@pytest.mark.django_db
def test_a_function_does_not_run_without_a_private_name_although_no_check_and_no_request_came_first(monkeypatch):
    calls = []
    book = once(key="{order}", name="tests.releases.book")(lambda order: calls.append(order))  # noqa: PLW0108
    monkeypatch.delattr(BaseHandler, "_view_middleware")
    prove_names.cache_clear()
    with pytest.raises(ImproperlyConfigured, match="lacks _view_middleware"):
        book(1)
    assert calls == []
