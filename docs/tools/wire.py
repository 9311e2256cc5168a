"""The fields and codes in protocol/WIRE.md, from the schemas, enums and their docstrings."""

import textwrap
from collections.abc import Callable
from enum import IntEnum
from functools import cache
from pathlib import Path
from typing import Any, Final

from duolog_protocol import errors, types
from duolog_protocol.batches.compression import Codec
from duolog_protocol.broker import acl_types, admin_messages
from duolog_protocol.broker.catalog import ALL_APIS
from duolog_protocol.error_codes import KafkaErrorCode, ZkErrorCode
from duolog_protocol.native import decoding
from duolog_protocol.native.schema import Schema
from duolog_protocol.zk.zk_messages import WATCH_EVENT, WATCH_EVENT_KEY, ZK_APIS, MultiKind
from zkserver.wire.quorum_messages import PEER_MESSAGES

from .declarations import attributes
from .markdown import fenced, inline, table

PATH: Final = Path(__file__).resolve().parents[2] / "protocol/WIRE.md"
_START: Final = "<!-- `make reference` writes the rest of this page from the source. -->"
_INTEGERS: Final = {(-(1 << n - 1), (1 << n - 1) - 1): f"i{n}" for n in (8, 16, 32, 64)}
_LINE_LENGTH: Final = 120
_CODES: Final = (
    types.CreateMode,
    types.Perms,
    types.EventType,
    types.KeeperState,
    types.AddWatchMode,
    types.WatcherType,
    MultiKind,
    Codec,
    acl_types.AclResourceType,
    acl_types.AclPatternType,
    acl_types.AclOperation,
    acl_types.AclPermissionType,
    admin_messages.ResourceType,
    admin_messages.ConfigSource,
    admin_messages.ConfigType,
    admin_messages.ConfigOperation,
)
_ABOUT_ERRORS: Final = """\
The column "retry" says whether the same request can succeed later; "after Metadata" means that \
the client must first look up the leader again.
Codes without a description mean what they mean in ZooKeeper or Kafka."""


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

    blocks += ["## 8. Codes", _ABOUT_ERRORS]
    blocks += ["### ZkErrorCode", _error_table(ZkErrorCode, errors.zk_error)]
    blocks += ["### KafkaErrorCode", _error_table(KafkaErrorCode, errors.broker_error)]
    for codes in _CODES:
        blocks += [f"### {codes.__name__}", inline(codes.__doc__ or ""), _code_table(codes)]
    return "\n\n".join(blocks) + "\n"


@cache
def _meanings(cls: type) -> dict[str, str]:
    """Return the docstring of each field or member of a class; empty if it has none."""
    return {attribute.name: attribute.text for attribute in attributes(cls)}


def _code_table(codes: type) -> str:
    meanings = _meanings(codes)
    head = ["value", "name", "meaning"] if any(meanings.values()) else ["value", "name"]
    rows = [[f"{getattr(codes, name):d}", name, inline(text)] for name, text in meanings.items()]
    return table(head, [row[: len(head)] for row in rows])


def _error_table(codes: type[IntEnum], error_of: Callable[[int], errors.ServerError]) -> str:
    meanings = _meanings(codes)
    rows = []
    for code in codes:
        error = error_of(code)
        has_own_class = type(error) not in {errors.ZkError, errors.BrokerError}
        meaning = str(error) if has_own_class else meanings[code.name]
        retry = "after Metadata" if error.refresh_metadata else "yes" * error.retriable
        rows.append([str(code.value), code.name, retry, inline(meaning)])
    return table(["value", "name", "retry", "meaning"], rows)


def _commented(line: str, comment: str) -> list[str]:
    """Return a line with a comment at its end, which continues below if it is long."""
    words = " ".join(comment.split())
    if not words:
        return [line]
    first, further = f"{line}  # ", f"{' ' * len(line)}  # "
    return textwrap.wrap(words, _LINE_LENGTH, initial_indent=first, subsequent_indent=further)


def _message(title: str, schema: Schema[Any]) -> list[str]:
    if not schema.fields:
        return [f"{title} (no fields)"]
    lines = _commented(title, schema.cls.__doc__ or "")
    for name, field in zip(schema.cls._fields, schema.fields, strict=True):
        lines += _field(schema.cls, name, decoding.reader_of(field.check), field.since)
    return lines


def _field(owner: type, name: str, reader: decoding.Reader, since: int = 0) -> list[str]:
    words = [_type(reader)]
    while isinstance(reader, decoding.ArrayReader | decoding.LongListReader):
        reader = reader.of
        words.append(_type(reader))
    line = f"{name}: {' of '.join(words)}" + (f"; since version {since}" if since else "")

    meaning = _meanings(owner)[name]
    if isinstance(reader, decoding.StructureReader):
        lines = _commented(line, meaning or reader.cls.__doc__ or "")
        for part in zip(reader.cls._fields, reader.readers, strict=True):
            lines += _field(reader.cls, *part)
    else:
        lines = _commented(line, meaning)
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
