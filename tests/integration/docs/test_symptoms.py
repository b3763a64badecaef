"""The commands, problems and causes that the page of symptoms names exist."""

import re
import shlex

import pytest
from django.core.management import get_commands, load_command_class

from django_idempotency.core.causes import Cause
from tests.support.repository.walkthrough import REPOSITORY, section

pytestmark = pytest.mark.wide

PAGE = (REPOSITORY / "docs/how-to/symptoms.md").read_text(encoding="utf-8")


@pytest.mark.parametrize("command", sorted(set(re.findall(r"`((?:idempotency|check) [^`]+)`", PAGE))))
def test_a_command_on_the_page_of_symptoms_has_valid_arguments(command):
    name, *arguments = shlex.split(command)
    load_command_class(get_commands()[name], name).create_parser("manage.py", name).parse_args(arguments)


def test_each_problem_on_the_page_of_symptoms_is_in_the_reference():
    reference = (REPOSITORY / "docs/reference/problems.md").read_text(encoding="utf-8")
    named = set(re.findall(r"`([a-z]+-[a-z]+)`", PAGE))
    assert "key-reused" in named
    assert named <= set(re.findall(r"^## (.+)$", reference, re.MULTILINE))


def test_each_cause_of_an_endless_409_on_the_page_of_symptoms_exists():
    named = set(re.findall(r"`([a-z_]+)`", section(PAGE, "Status 409 does not end")))
    assert named
    assert named <= {cause.value for cause in Cause}
