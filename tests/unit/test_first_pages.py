"""What the README and the indexes of the manual say about the package, and about the other pages."""

import re
import runpy

import pytest

from tests.support.repository.recipes import find_recipe
from tests.support.repository.walkthrough import REPOSITORY


def read(path):
    return (REPOSITORY / path).read_text(encoding="utf-8")


@pytest.mark.parametrize("page", ["README.md", "docs/index.md"])
def test_a_first_page_names_the_versions_of_python_and_django_that_the_package_declares(page):
    project = read("pyproject.toml")
    (python,) = re.findall(r'requires-python = ">=([\d.]+)"', project)
    djangos = re.findall(r'"Framework :: Django :: ([\d.]+)"', project)
    assert f"Python {python}+, Django {djangos[0]} to {djangos[-1]}," in read(page)


def test_the_manual_names_the_oldest_rest_framework_that_the_package_allows():
    (oldest,) = set(re.findall(r'"djangorestframework>=([\d.]+)"', read("pyproject.toml")))
    assert f"REST framework {oldest}+" in read("docs/index.md")


def test_the_manual_starts_the_demo_with_the_command_of_the_readme():
    in_manual = find_recipe("../index.md", "example_project.demo", language="sh")
    assert in_manual == find_recipe("../../README.md", "example_project.demo", language="sh")


def test_each_page_is_in_the_sidebar_exactly_once():
    navigation = runpy.run_path(str(REPOSITORY / "docs/_ext/pages.py"))
    listed = [page for pages in navigation["SIDEBAR"].values() for page in pages]
    docs = REPOSITORY / "docs"
    pages = [path.relative_to(docs).with_suffix("").as_posix() for path in docs.rglob("*.md")]
    assert sorted(["index", *listed]) == sorted(pages)
