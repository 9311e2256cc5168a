"""Prepares the text of keys, values and znodes for a page, and converts a form's text to bytes."""

import json
import re
from typing import Final

import msgpack
from aiohttp import web

from duolog_cluster.operations.records.texts import Shown, format_of
from duolog_registry.schemas import Json

WRITABLE: Final = ("text", "JSON", "msgpack", "hex", "int32", "int64")
"""The formats that `bytes_of` knows, besides null."""
_WORD: Final = re.compile(r"[\w .:/@-]{4}")


def rendered(data: bytes | None, shown: Shown | None, max_length: int) -> Json | None:
    """Return what a page gets of some bytes; None stays None."""
    if data is None or shown is None:
        return None
    return {
        "size": len(data),
        "format": format_of(shown),
        "text": shown.text[:max_length],
        "isCut": len(shown.text) > max_length,
        "schemaId": shown.schema_id,
        "problem": shown.problem,
    }


def printable_parts(data: bytes) -> str | None:
    """Return the runs of text in binary data, between dots. None if there are none."""
    text = data.decode(errors="surrogateescape")
    runs = "".join(char if char.isprintable() else "\0" for char in text).split("\0")
    return " · ".join(run for run in runs if _WORD.search(run)) or None


def is_editable(data: bytes, text: str, style: str) -> bool:
    """Return whether a form can change one part of a text without changing the others."""
    if style == "msgpack":  # JSON has no bytes, and only strings as keys
        try:
            original = msgpack.unpackb(data, strict_map_key=False)
            return bool(json.loads(text) == original)
        except ValueError, TypeError, RecursionError:
            return False

    # A text area has only line feeds. The form restores CRLF if all lines end that way.
    line_ends = set(re.findall(r"\r\n|\r|\n", text))
    return style not in ("text", "JSON") or line_ends <= {"\n"} or line_ends == {"\r\n"}


def _refuse_constant(word: str) -> None:
    raise ValueError(f"JSON has no number {word}")


def bytes_of(text: str, style: str) -> bytes | None:
    """Return the bytes of a text from a form. Raises an HTTP error."""
    try:
        match style:
            case "null":
                return None
            case "hex":
                return bytes.fromhex(text)
            case "int32" | "int64":
                return int(text).to_bytes(int(style[3:]) // 8, signed=True)
            case "msgpack":
                return bytes(msgpack.packb(json.loads(text)))
            case "JSON":
                json.loads(text, parse_constant=_refuse_constant)
        return text.encode()
    except (ValueError, OverflowError, RecursionError) as error:
        raise web.HTTPBadRequest(text=f"The text cannot be stored as {style}: {error}") from error
