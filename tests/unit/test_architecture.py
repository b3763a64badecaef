"""The steps with which the page on the architecture begins name code and tests that exist."""

import ast
import re

import pytest

from tests.support.releases import ROOT

pytestmark = pytest.mark.wide

PAGE = (ROOT / "docs/explanation/architecture.md").read_text(encoding="utf-8")
ARGUMENT = PAGE.split("\n## ")[1]
MOST_LINES = 400


def count_lines(file, name):
    source = (ROOT / "django_idempotency" / file).read_text(encoding="utf-8")
    if file.endswith(".sql"):
        assert f"FUNCTION {name}(" in source
        return len(source.splitlines())
    (function,) = (node for node in ast.walk(ast.parse(source)) if getattr(node, "name", None) == name)
    return function.end_lineno - function.lineno + 1


def test_the_functions_that_make_a_request_act_once_exist_and_stay_short_enough_to_audit():
    functions = set()
    for names, file in re.findall(r"(`.+?`) in `([\w/]+\.(?:py|sql))`", ARGUMENT):
        functions.update((file, name) for name in re.findall(r"`(\w+)`", names))
    assert ("claims/transactional.py", "_seal_and_commit") in functions
    assert sum(count_lines(*function) for function in functions) < MOST_LINES


def test_each_step_of_the_argument_names_a_test_that_exists():
    steps = re.split(r"\n\d\. ", ARGUMENT)[1:]
    tests = "".join(path.read_text(encoding="utf-8") for path in (ROOT / "tests").rglob("test_*.py"))
    assert steps
    for step in steps:
        (name,) = re.findall(r"`(test_\w+)`", step)
        assert f"def {name}(" in tests
