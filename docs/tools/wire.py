"""The fields of the native messages in protocol/WIRE.md, from their schemas."""

from __future__ import annotations

from pathlib import Path
from typing import Any, Final

from duolog_protocol.broker.catalog import ALL_APIS
from duolog_protocol.codec import Schema
from duolog_protocol.native import decoding
from duolog_protocol.quorum.quorum_messages import PEER_MESSAGES
from duolog_protocol.zk.zk_messages import WATCH_EVENT, WATCH_EVENT_KEY, ZK_APIS

from .markdown import fenced

PATH: Final = Path(__file__).resolve().parents[2] / "protocol/WIRE.md"
_START: Final = "<!-- `make reference` writes the rest of this page from the schemas. -->"
_INTEGERS: Final = {(-(1 << n - 1), (1 << n - 1) - 1): f"i{n}" for n in (8, 16, 32, 64)}


def current_text() -> str:
    """Return the page with the generated part as the schemas require it."""
    blocks = [PATH.read_text("utf-8").partition(_START)[0] + _START]
    for daemon, apis in ("zkserver", ZK_APIS), ("kbroker", ALL_APIS):
        blocks.append(f"### Requests to {daemon}")
        for key, api in sorted(apis.items()):
            versions = ", ".join(map(str, range(api.min_version, api.max_version + 1)))
            lines = [f"{api.name}: key {key}, version {versions}"]
            lines += _message("request", api.request) + _message("response", api.response)
            blocks.append(fenced("\n".join(lines)))
    event = _message(f"WatchEvent: key {WATCH_EVENT_KEY}", WATCH_EVENT)
    blocks += ["### Events of zkserver", fenced("\n".join(event)), "### Messages of an ensemble"]
    for cls, (key, schema) in PEER_MESSAGES.items():
        blocks.append(fenced("\n".join(_message(f"{cls.__name__}: key {key}", schema))))
    return "\n\n".join(blocks) + "\n"


def _message(title: str, schema: Schema[Any]) -> list[str]:
    lines = [title if schema.fields else f"{title} (no fields)"]
    for name, field in zip(schema.cls._fields, schema.fields, strict=True):
        first, *rest = _field(name, decoding.reader_of(field.check))
        lines += [f"{first}; since version {field.since}" if field.since else first, *rest]
    return lines


def _field(name: str, reader: decoding.Reader) -> list[str]:
    words = [_type(reader)]
    while isinstance(reader, decoding.ArrayReader | decoding.LongListReader):
        reader = reader.of
        words.append(_type(reader))
    lines = [f"{name}: {' of '.join(words)}"]
    if isinstance(reader, decoding.StructureReader):
        for each in zip(reader.cls._fields, reader.readers, strict=True):
            lines += _field(*each)
    return [f"  {each}" for each in lines]


def _type(reader: decoding.Reader) -> str:
    match reader:
        case decoding.IntegerReader(minimum=low, maximum=high):
            name = _INTEGERS.get((low, high), f"integer({low}, {high})")
        case decoding.StringReader():
            name = f"string({reader.max_item_bytes})"
        case decoding.AttachmentReader():
            name = f"data({reader.max_bytes})"
        case decoding.ArrayReader():
            name = f"array({reader.max_count})"
        case decoding.LongListReader():
            name = f"list({reader.inline_count}, {reader.max_count}, {reader.max_bytes})"
        case decoding.StructureReader():
            name = "structure"
        case _:
            assert reader.kind, "declare the field with codec.scalar"
            name = reader.kind
    return name + "?" * reader.nullable
