"""The code and the tests that the page on the architecture sends its reader to exist."""

import ast
import re
from graphlib import TopologicalSorter

import pytest

from tests.support.repository.releases import ROOT

pytestmark = pytest.mark.wide

PAGE = (ROOT / "docs/explanation/architecture.md").read_text(encoding="utf-8")
COLUMNS = (ROOT / "django_idempotency/columns.md").read_text(encoding="utf-8")


def defines(file, name):
    source = (ROOT / "django_idempotency" / file).read_text(encoding="utf-8")
    if file.endswith(".sql"):
        return f"FUNCTION {name}(" in source
    return any(name_of(node) == name for node in ast.walk(ast.parse(source)))


def name_of(node):
    if isinstance(node, ast.Assign):
        return ast.unparse(node.targets[0])
    if isinstance(node, ast.AnnAssign):
        return ast.unparse(node.target)
    return node.name if isinstance(node, ast.FunctionDef | ast.ClassDef) else None


def find_named_code(page):
    """Read each "`one`, `two` and `three` in `file`", also across lines."""
    text = " ".join(page.split())
    for names, file in re.findall(r"((?:`\w+`(?:, | and )?)+) in `([\w/]+\.(?:py|sql))`", text):
        for name in re.findall(r"\w+(?=`)", names):
            yield file, name


@pytest.mark.parametrize("page", [PAGE, COLUMNS], ids=["architecture", "columns"])
def test_the_functions_that_the_page_names_exist(page):
    functions = set(find_named_code(page))
    assert functions
    assert [function for function in functions if not defines(*function)] == []


def test_the_table_of_columns_lists_each_note():
    sources = "".join(path.read_text(encoding="utf-8") for path in (ROOT / "django_idempotency").rglob("*.py"))
    definitions = "".join(re.findall(r'^[A-Z_, ]+ = \(?":.*', sources, re.MULTILINE))
    notes = re.findall(r'"(:[a-z-]+)"', definitions)
    assert ":packed" in notes
    assert [note for note in notes if f"`{note}`" not in COLUMNS] == []


def test_the_tests_that_the_page_names_exist():
    tests = "".join(path.read_text(encoding="utf-8") for path in (ROOT / "tests").rglob("test_*.py"))
    names = re.findall(r"`(test_\w+)`", PAGE)
    assert names
    assert [name for name in names if f"def {name}(" not in tests] == []


def test_the_imports_have_no_circle():
    """Lazy imports and those inside functions count too."""
    package = ROOT / "django_idempotency"
    modules = {path.relative_to(package).with_suffix("").parts: path for path in package.rglob("*.py")}
    imported = {name: set(find_imported(name, path, modules)) for name, path in modules.items()}
    assert sum(map(len, imported.values())) > 1000
    TopologicalSorter(imported).prepare()


def find_imported(name, path, modules):
    for node in ast.walk(ast.parse(path.read_bytes())):
        if isinstance(node, ast.ImportFrom) and node.level:
            source = (*name[: -node.level], *(node.module.split(".") if node.module else ()))
            for alias in node.names:
                named = [(*source, alias.name), (*source, alias.name, "__init__"), source, (*source, "__init__")]
                yield next(each for each in named if each in modules)
