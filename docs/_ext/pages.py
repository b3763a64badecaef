"""The pages are plain Markdown, so that they can be read in the repository. This adds what the HTML needs besides."""

from __future__ import annotations

import re
from html import escape
from pathlib import Path
from typing import Any

from sphinx.application import Sphinx

_DIAGRAM = re.compile(r"^!\[(?P<alt>[^\]]+)\]\((?:\.\./)?_diagrams/(?P<name>\w+\.svg)\)$", re.MULTILINE)
_LISTED = re.compile(r"^- .*?\]\((?P<page>[\w/-]+)\.md\)", re.MULTILINE)
_IN_TABLE = re.compile(r"\]\((?P<page>[\w-]+)\.md\)(?=.*\|$)", re.MULTILINE)
_BOX = re.compile(r"^> \[!(?P<kind>WARNING|NOTE)\]\n(?P<lines>(?:>.*\n)+)", re.MULTILINE)
_STYLE = re.compile(r"<style>.*?</style>", re.DOTALL)

FROM_THE_ROOT = {"changelog": "CHANGELOG.md", "contributing": "CONTRIBUTING.md", "security": "SECURITY.md"}


def complete(app: Sphinx, docname: str, source: list[str]) -> None:
    root = Path(app.srcdir)
    text = source[0]
    if docname in FROM_THE_ROOT:
        path = root.parent / FROM_THE_ROOT[docname]
        app.env.note_dependency(str(path))
        text = path.read_text(encoding="utf-8").replace("](docs/", "](")
        for page, file in FROM_THE_ROOT.items():
            text = text.replace(f"]({file}", f"]({page}.md")
    if docname == "how-to/index":
        app.env.note_dependency(str(root / "index.md"))
        on_front_page = _LISTED.findall((root / "index.md").read_text(encoding="utf-8"))
        text += _toctree("Guides", [page for page in _IN_TABLE.findall(text) if f"how-to/{page}" not in on_front_page])
    elif docname.endswith("index"):
        text += "".join(_navigation(section) for section in text.split("\n## "))
    text = _BOX.sub(_as_admonition, text)
    source[0] = _DIAGRAM.sub(lambda match: _inline(root, match), text)


def _navigation(section: str) -> str:
    """The pages that a section of an index lists. The navigation shows the heading of the section above them."""
    heading = section.partition("\n")[0].removeprefix("# ")
    return _toctree(heading, _LISTED.findall(section))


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
