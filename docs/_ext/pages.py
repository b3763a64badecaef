"""The pages are plain Markdown, so that they can be read in the repository. This adds what the HTML needs besides."""

from __future__ import annotations

import re
from html import escape
from pathlib import Path
from typing import TYPE_CHECKING, Any

if TYPE_CHECKING:  # A test reads the navigation from this module, also where Sphinx is not installed.
    from sphinx.application import Sphinx

_DIAGRAM = re.compile(r"^!\[(?P<alt>[^\]]+)\]\((?:\.\./)?_diagrams/(?P<name>\w+\.svg)\)$", re.MULTILINE)
_BOX = re.compile(r"^> \[!(?P<kind>WARNING|NOTE)\]\n(?P<lines>(?:>.*\n)+)", re.MULTILINE)
_STYLE = re.compile(r"<style>.*?</style>", re.DOTALL)

FROM_THE_ROOT = {"changelog": "CHANGELOG.md", "contributing": "CONTRIBUTING.md", "security": "SECURITY.md"}

# The theme folds only the children of a page, so each group has a page. Its children are the links that begin the
# items of its lists.
LISTED = re.compile(r"^- \[[^\]]+\]\((?P<page>[\w./-]+)\.md\)", re.MULTILINE)
GROUPS_OF_GUIDES = ["groups/views-and-tasks", "groups/defaults", "groups/payments", "groups/deploy", "groups/operate"]
OTHER_GROUPS = ["reference/index", "explanation/index", "project/index"]
GROUPS = [*GROUPS_OF_GUIDES, *OTHER_GROUPS]
SIDEBAR = {
    "Start here": ["tutorial/index", "how-to/views", "how-to/clients", "how-to/testing", "how-to/production"],
    "Guides": ["how-to/index", *GROUPS_OF_GUIDES],
    "Look it up": OTHER_GROUPS,
}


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
        for caption, pages in SIDEBAR.items():
            text += _toctree(pages, caption)
    if docname in GROUPS:
        text += _toctree(LISTED.findall(text))
    text = _BOX.sub(_as_admonition, text)
    source[0] = _DIAGRAM.sub(lambda match: _inline(root, match), text)


def _toctree(pages: list[str], caption: str | None = None) -> str:
    options = [":hidden:", f":caption: {caption}"] if caption else [":hidden:"]
    return "\n".join(["", "```{toctree}", *options, "", *pages, "```", ""])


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
