"""The steps with which the page on the architecture begins name code and tests that exist."""

import ast
import re

import pytest

from tests.programs.protections import EXPECTED_IN
from tests.support.repository.releases import ROOT

pytestmark = pytest.mark.wide

PAGE = (ROOT / "docs/explanation/architecture.md").read_text(encoding="utf-8")
ARGUMENT = PAGE.split("\n## ")[1]
STEPS = re.split(r"\n\d\. ", ARGUMENT)[1:]
SAFEGUARDS = PAGE.split("\n## Tests of the safeguards")[1].split("\n## ")[0]


def defines(file, name):
    source = (ROOT / "django_idempotency" / file).read_text(encoding="utf-8")
    if file.endswith(".sql"):
        return f"FUNCTION {name}(" in source
    return any(name_of(node) == name for node in ast.walk(ast.parse(source)))


def name_of(node):
    if isinstance(node, ast.Assign):
        return ast.unparse(node.targets[0])
    return node.name if isinstance(node, ast.FunctionDef) else None


def find_named_code():
    """Read each "`one`, `two` and `three` in `file`", also across lines."""
    text = " ".join(ARGUMENT.split())
    for names, file in re.findall(r"((?:`\w+`(?:, | and )?)+) in `([\w/]+\.(?:py|sql))`", text):
        for name in re.findall(r"\w+(?=`)", names):
            yield file, name


def test_the_functions_that_make_a_request_act_once_exist():
    functions = set(find_named_code())
    assert ("claims/transactional.py", "_seal_and_commit") in functions
    assert ("storage/new_connections.py", "_SEARCH_AGAIN") in functions
    assert [function for function in functions if not defines(*function)] == []


def test_each_step_of_the_argument_names_the_code_of_both_paths():
    for step in STEPS:
        assert "- Both paths: " in step or ("- Functions: " in step and "- Plain: " in step), step


def test_each_step_of_the_argument_names_a_test_that_exists_and_runs_on_both_paths():
    tests = "".join(path.read_text(encoding="utf-8") for path in (ROOT / "tests").rglob("test_*.py"))
    assert STEPS
    for step in STEPS:
        (name,) = re.findall(r"`(test_\w+)`", step)
        assert f"def {name}(" in tests
        assert re.search(rf"@(both|claim_paths\.on_both\(\))\s+def {name}\(", tests), name


def test_each_safeguard_can_be_taken_out_and_its_test_is_in_the_file_that_must_notice():
    _header, _rule, *rows = (line for line in SAFEGUARDS.splitlines() if line.startswith("|"))
    assert rows
    for row in rows:
        _step, _safeguard, protection, test = (cell.strip(" `") for cell in row.strip("|").split("|"))
        assert f"def {test}(" in (ROOT / EXPECTED_IN[protection]).read_text(encoding="utf-8"), row
