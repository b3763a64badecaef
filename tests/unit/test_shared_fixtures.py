"""Tests share fixtures through plugins and ``conftest.py``, and other code through modules of helpers."""

import ast
import re

import pytest

from tests.support.repository.releases import ROOT

pytestmark = pytest.mark.wide

LOADED_BY_PYTEST = re.compile(r"(^|\.)(test_\w+|conftest)(\.|$)|^tests\.fixtures(\.|$)")


def find_imports(path):
    """Yield the full name of everything that a file imports."""
    folders = path.relative_to(ROOT).parts[:-1]
    for node in ast.walk(ast.parse(path.read_bytes())):
        if isinstance(node, ast.Import):
            yield from (alias.name for alias in node.names)
        elif isinstance(node, ast.ImportFrom):
            parts = list(folders[: len(folders) - node.level + 1]) if node.level else []
            if node.module:
                parts.append(node.module)
            yield from (".".join([*parts, alias.name]) for alias in node.names)


def test_nothing_imports_a_test_module_a_conftest_or_a_plugin():
    """An imported fixture is a second one, and an imported test module brings all that it needs into another tier."""
    files = list((ROOT / "tests").rglob("*.py"))
    assert files
    found = []
    for path in files:
        ours = [name for name in find_imports(path) if name.startswith("tests.")]
        found += [f"{path.relative_to(ROOT)} imports {name}" for name in ours if LOADED_BY_PYTEST.search(name)]
    assert found == []
