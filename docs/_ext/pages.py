"""The pages are plain Markdown, so that they can be read in the repository. This adds what the HTML needs besides."""

from __future__ import annotations

import re
from html import escape
from pathlib import Path
from typing import Any

from sphinx.application import Sphinx

_DIAGRAM = re.compile(r"^!\[(?P<alt>[^\]]+)\]\((?:\.\./)?_diagrams/(?P<name>\w+\.svg)\)$", re.MULTILINE)
_LISTED = re.compile(r"^- .*?\]\((?P<page>[\w/-]+)\.md\)", re.MULTILINE)
_GROUP = re.compile(r"^\| (?P<heading>[^|]+) \| (?P<links>\[.*) \|$", re.MULTILINE)
_LINKED = re.compile(r"\]\((?P<page>[\w-]+)\.md\)")
_BOX = re.compile(r"^> \[!(?P<kind>WARNING|NOTE)\]\n(?P<lines>(?:>.*\n)+)", re.MULTILINE)
_STYLE = re.compile(r"<style>.*?</style>", re.DOTALL)

FROM_THE_ROOT = {"changelog": "CHANGELOG.md", "contributing": "CONTRIBUTING.md", "security": "SECURITY.md"}
FIRST_PAGES = ["tutorial/index", "tutorial/card-payments", "how-to/index"]


def complete(app: Sphinx, docname: str, source: list[str]) -> None:
    root = Path(app.srcdir)
    text = source[0]
    if docname in FROM_THE_ROOT:
        path = root.parent / FROM_THE_ROOT[docname]
        app.env.note_dependency(str(path))
        text = path.read_text(encoding="utf-8").replace("](docs/", "](")
        for page, file in FROM_THE_ROOT.items():
            text = text.replace(f"]({file}", f"]({page}.md")
    if docname == "index":
        guides = root / "how-to/index.md"
        app.env.note_dependency(str(guides))
        text += _sidebar(text, guides.read_text(encoding="utf-8"))
    if docname == "reference/index":
        text += _toctree("Reference", _LISTED.findall(text))
    text = _BOX.sub(_as_admonition, text)
    source[0] = _DIAGRAM.sub(lambda match: _inline(root, match), text)


def _sidebar(front_page: str, guides: str) -> str:
    """The theme shows only the captions of the front page, so the groups of the guides are added there."""
    sidebar = _toctree("Start here", FIRST_PAGES)
    table_of_groups = guides.partition("\n## ")[0]
    for heading, links in _GROUP.findall(table_of_groups):
        sidebar += _toctree(heading.capitalize(), [f"how-to/{page}" for page in _LINKED.findall(links)])
    last_section = front_page.partition("\n## Look it up\n")[2]
    return sidebar + _toctree("Look it up", _LISTED.findall(last_section))


def _toctree(heading: str, pages: list[str]) -> str:
    listed = "\n".join(pages)
    return f"\n```{{toctree}}\n:hidden:\n:caption: {heading}\n\n{listed}\n```\n" if listed else ""


def _as_admonition(match: re.Match[str]) -> str:
    """The pages write a box as GitHub shows it, which Sphinx would take for a quotation."""
    text = re.sub(r"^> ?", "", match["lines"], flags=re.MULTILINE)
    return f":::{{{match['kind'].lower()}}}\n{text}:::\n"


def _inline(root: Path, match: re.Match[str]) -> str:
    """Put an SVG into the page. As an image of its own, it would not follow the switch between light and dark."""
    svg = _STYLE.sub("", (root / "_diagrams" / match["name"]).read_text(encoding="utf-8"))
    svg = svg.replace("<svg ", f'<svg role="img" aria-label="{escape(match["alt"])}" ', 1)
    return f'```{{raw}} html\n<div class="diagram">{svg}</div>\n```'


def setup(app: Sphinx) -> dict[str, Any]:
    app.connect("source-read", complete)
    return {"parallel_read_safe": True, "parallel_write_safe": True}
