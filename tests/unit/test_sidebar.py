"""The sidebar of the manual leads to each page."""

import runpy

from tests.support.repository.walkthrough import REPOSITORY


def test_each_page_is_in_the_sidebar_exactly_once():
    navigation = runpy.run_path(str(REPOSITORY / "docs/_ext/pages.py"))
    listed = [page for pages in navigation["SIDEBAR"].values() for page in pages]
    docs = REPOSITORY / "docs"
    pages = [path.relative_to(docs).with_suffix("").as_posix() for path in docs.rglob("*.md")]
    assert sorted(["index", *listed]) == sorted(pages)
