"""Converts keys, values and the data of znodes to text, and back."""

from __future__ import annotations

import contextlib
import json
import re
from typing import Any, Final

import msgpack
from aiohttp import web

from duolog_registry.schemas import Json
from duolog_registry.serde import Decoded

_CONTROL: Final = re.compile(r"[\x00-\x08\x0b\x0c\x0e-\x1a\x1c-\x1f]")
_MAX_PARSED_BYTES: Final = 2 << 20
_TYPES: Final = {"AVRO": "Avro", "JSON": "JSON Schema", "PROTOBUF": "Protobuf"}


def text_of(data: bytes, style: str) -> tuple[str, str]:
    """Return the format that applies, and the text. `style` is auto, text, msgpack or hex."""
    if style == "text":
        return "text", data.decode(errors="replace")
    if style == "auto":
        with contextlib.suppress(UnicodeDecodeError):
            if not _CONTROL.search(text := data.decode()):
                return "text", text
    if style != "hex" and len(data) <= _MAX_PARSED_BYTES:
        with contextlib.suppress(ValueError, TypeError, RecursionError):
            value = msgpack.unpackb(data, strict_map_key=False)
            if style == "msgpack" or isinstance(value, dict | list):
                return "msgpack", json.dumps(value, ensure_ascii=False, default=_plain)
    return "hex", data.hex(" ")


def rendered(
    data: bytes | None, style: str, max_length: int, decoded: Decoded | None = None
) -> Json | None:
    """Return what a page shows of some bytes; None stays None."""
    if data is None:
        return None
    found: Json = {"size": len(data)}
    if decoded is not None and decoded.type:
        found |= {"schemaId": decoded.schema_id, "problem": decoded.problem}
    if decoded is not None and decoded.text is not None:
        kind, text = _TYPES[decoded.type], decoded.text
    else:
        kind, text = text_of(data, style)
        if style == "auto" and kind == "text" and len(text) <= _MAX_PARSED_BYTES:
            with contextlib.suppress(ValueError, RecursionError):
                kind = "JSON" if isinstance(json.loads(text), dict | list) else kind
    return {**found, "format": kind, "text": text[:max_length], "isCut": len(text) > max_length}


def bytes_of(text: str, style: str) -> bytes | None:
    """Return the bytes of a text from a form. Raises an HTTP error."""
    try:
        match style:
            case "null":
                return None
            case "hex":
                return bytes.fromhex(text)
            case "msgpack":
                return bytes(msgpack.packb(json.loads(text)))
            case "JSON":
                json.loads(text)
        return text.encode()
    except (ValueError, OverflowError, RecursionError) as error:
        raise web.HTTPBadRequest(text=f"The text cannot be stored as {style}: {error}") from error


def _plain(value: Any) -> str:
    return value.hex() if isinstance(value, bytes) else str(value)
