"""The installed package agrees with its documentation, and does not need the files of that documentation."""

import ast
import re
from functools import cache
from importlib import import_module

import pytest

import django_idempotency
from tests.support.repository.releases import ROOT

pytestmark = pytest.mark.wide

PACKAGE = ROOT / "django_idempotency"
VERSION = r"\d+\.\d+\.\d+"
FILE_OF_THE_DOCS = re.compile(r"(?<![\w/])docs/\w|\w\.md\b")


def read(path):
    return (ROOT / path).read_text(encoding="utf-8")


def find_in(path, pattern):
    return re.findall(pattern, read(path), re.MULTILINE)


@cache
def parse_modules():
    """Parsed and not imported, because some modules need an extra."""
    return {path: ast.parse(read(path)) for path in PACKAGE.rglob("*.py")}


def find_exception_names():
    bases = {}
    for module in parse_modules().values():
        for node in module.body:
            if isinstance(node, ast.ClassDef):
                bases.setdefault(node.name, set()).update(map(ast.unparse, node.bases))

    def is_exception(name):
        if name.endswith(("Error", "Exception", "Warning", "ImproperlyConfigured")):
            return True
        return any(is_exception(base) for base in bases.get(name, ()) if base != name)

    return set(filter(is_exception, bases))


def find_names_in_docs():
    names = set()
    for page in (ROOT / "README.md", *(ROOT / "docs").rglob("*.md")):
        if page.parent.name == "project":  # These pages are for contributors, and name private classes too.
            continue
        for _, code in re.findall(r"(`+)(.+?)\1", read(page), re.DOTALL):
            names.update(re.findall(r"\w+", code))
    return names


def find_public_names():
    """Return the module of each name in the table of the public API."""
    modules = {}
    for module, cell in find_in("docs/reference/api.md", r"^\| `(django_idempotency[\w.]*)` \|(.*)"):
        for name in re.findall(r"`(\w+)`", cell):
            modules[name] = module
    return modules


def find_messages(path, module):
    """Yield each text in a module that a user may be shown. The docstrings of commands are their help."""
    is_command = path.is_relative_to(PACKAGE / "management")
    docstrings = set()
    for node in ast.walk(module):
        if isinstance(node, ast.Expr) and not is_command:
            docstrings.add(node.value)
        elif isinstance(node, ast.Constant) and isinstance(node.value, str) and node not in docstrings:
            yield node.value


def test_each_exception_that_the_docs_name_has_a_public_import():
    named = find_exception_names() & find_names_in_docs()
    public = find_public_names()
    assert {"KeyReused", "LeaseLost", "PolicyError"} <= named
    assert named - public.keys() == set(), "Export these, and list them in docs/reference/api.md."
    for name in named:
        module = import_module(public[name])
        assert name in module.__all__
        assert issubclass(getattr(module, name), Exception)


def test_version_and_changelog_agree():
    assert find_in("pyproject.toml", r'^\[tool\.hatch\.version\]\npath = "(.+)"') == ["django_idempotency/__init__.py"]
    newest, *_ = find_in("CHANGELOG.md", rf"^## ({VERSION}) - \d{{4}}-\d\d-\d\d$")
    assert newest == django_idempotency.__version__


def test_no_message_names_a_file_of_the_docs_which_the_wheel_lacks():
    found = []
    for path, module in parse_modules().items():
        messages = find_messages(path, module)
        found += [f"{path}: {message}" for message in messages if FILE_OF_THE_DOCS.search(message)]
    assert found == []


@pytest.mark.parametrize("suffix", ["html", "js", "po", "sql"])
def test_no_template_or_other_shipped_file_names_a_file_of_the_docs(suffix):
    paths = list(PACKAGE.rglob(f"*.{suffix}"))
    assert paths
    assert [path for path in paths if FILE_OF_THE_DOCS.search(read(path))] == []
