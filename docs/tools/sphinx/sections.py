"""An extension of Sphinx: writes the text of all sections to `sections.js`, for `search.js`.

Sphinx's own search ranks whole pages, splits `log.retention.ms` into three words, and shows no
excerpts for pages that are opened as files.
"""

from __future__ import annotations

import json
from collections.abc import Iterator
from pathlib import Path
from typing import Any

from docutils import nodes

_sections: dict[str, list[dict[str, Any]]] = {}


def setup(app: Any) -> dict[str, bool]:
    """Called by Sphinx."""
    app.connect("doctree-resolved", _collect)
    app.connect("build-finished", _write)
    return {"parallel_read_safe": True}  # both events occur in the main process


def _collect(app: Any, tree: Any, name: str) -> None:
    if "no-search" in app.env.metadata[name]:
        return
    app.env.metadata[name]["no-search"] = True  # Sphinx's own index is slow to build, and unused

    for number, row in enumerate(tree.findall(nodes.row)):
        row["ids"].append(f"row-{number}")
    _sections[name] = [
        {
            "url": app.builder.get_target_uri(name),
            "page": app.env.titles[name].astext(),
            "id": section["ids"][0],
            "heading": section[0].astext(),
            "passages": [each for child in section[1:] for each in _passages(child)],
        }
        for section in tree.findall(nodes.section)
    ]


def _passages(node: Any) -> Iterator[tuple[str, str]]:
    """Yield paragraphs, code blocks and rows, without subsections. Only rows have an anchor."""
    if isinstance(node, nodes.section | nodes.thead | nodes.raw | nodes.Text):
        return
    if isinstance(node, nodes.row):
        yield " – ".join(map(_text, node.children)), node["ids"][-1]
    elif isinstance(node, nodes.TextElement):
        yield _text(node), ""
    else:
        for child in node.children:
            yield from _passages(child)


def _text(node: Any) -> str:
    parts = [" " if isinstance(x.parent, nodes.raw) else x for x in node.findall(nodes.Text)]
    return " ".join("".join(parts).replace("\0", "").split())


def _write(app: Any, error: Exception | None) -> None:
    if error is None:
        found = [section for name in sorted(_sections) for section in _sections[name]]
        text = f"const SECTIONS = {json.dumps(found, separators=(',', ':'))};\n"
        Path(app.outdir, "_static/sections.js").write_text(text, "utf-8")
