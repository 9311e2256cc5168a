"""Decides whether one .proto file reads the data of another.

Source: "Updating A Message Type" in Protobuf's language guide. As in Confluent's registry, the
package and the names of messages must also stay the same.
"""

from collections.abc import Iterator
from typing import Any, Final, NamedTuple

from .protobuf_text import oneof_of, type_name

_ENCODINGS: Final = {
    **dict.fromkeys(("int64", "uint32", "uint64", "bool"), "int32"),
    "sint64": "sint32",
    "bytes": "string",
    "sfixed32": "fixed32",
    "sfixed64": "fixed64",
}
"""Type -> the type that represents all types with its encoding."""


class _Message(NamedTuple):
    name: str
    """Without the package."""
    body: Any
    is_proto2: bool


def file_problems(reader: list[Any], writer: list[Any]) -> list[str]:
    """Compare the last file descriptors of two lists, whose other files are their imports."""
    if reader[-1].package != writer[-1].package:
        return [f"the reader has package {reader[-1].package!r}, the writer {writer[-1].package!r}"]
    known, found = _messages(reader), list[str]()  # a message may have moved into an import
    comparison = _ProtobufComparison(known, _messages(writer))
    for name, message in _messages(writer[-1:]).items():
        if message.body.options.map_entry:
            continue
        if name in known:
            found += comparison.messages(name, name)
        else:
            found.append(f"the reader has no message {message.name}")
    return found


def _messages(files: list[Any]) -> dict[str, _Message]:
    found = {}
    for file in files:
        waiting = [(each.name, each) for each in file.message_type]
        for name, body in waiting:
            full_name = f".{file.package}.{name}" if file.package else f".{name}"
            found[full_name] = _Message(name, body, file.syntax in ("", "proto2"))
            waiting += [(f"{name}.{each.name}", each) for each in body.nested_type]
    return found


class _ProtobufComparison:
    def __init__(self, read: dict[str, _Message], written: dict[str, _Message]) -> None:
        self._read, self._written = read, written
        self._seen: set[tuple[str, str]] = set()

    def messages(self, reader_name: str, writer_name: str) -> Iterator[str]:
        if (reader_name, writer_name) in self._seen:
            return
        self._seen.add((reader_name, writer_name))
        reader, writer = self._read[reader_name], self._written[writer_name]
        read = {each.number: each for each in reader.body.field}
        written = {each.number: each for each in writer.body.field}
        kept = {oneof_of(written[number]) for number in written.keys() & read.keys()}
        names = {each.name for each in reader.body.oneof_decl}
        kept |= {at for at, each in enumerate(writer.body.oneof_decl) if each.name in names}
        kept.discard(None)
        origins: dict[int, int] = {}
        for number, field in (written | read).items():
            place = f"field {number} ({field.name}) of {reader.name}"
            if number not in read or number not in written:
                if field.label == field.LABEL_REQUIRED:
                    yield f"{place} is required, but only one schema has it"
                elif number in written and oneof_of(field) in kept:
                    yield f"{place} is missing from the reader's oneof"
                continue
            old = written[number]
            yield from self._types(field, old, place)
            if len({_number_label(field, reader), _number_label(old, writer)} - {0}) > 1:
                yield f"{place} is a number with another label"
            if (oneof := oneof_of(field)) is not None:
                origin = -number if oneof_of(old) is None else old.oneof_index
                if origins.setdefault(oneof, origin) != origin:
                    yield f"{place} shares a oneof with a field that the writer can set with it"

    def _types(self, reader: Any, writer: Any, place: str) -> Iterator[str]:
        if _encoding(reader, self._read) != _encoding(writer, self._written):
            yield f"{place}: the reader has {type_name(reader)}, the writer {type_name(writer)}"
        elif reader.type_name in self._read:
            yield from self.messages(reader.type_name, writer.type_name)


def _encoding(field: Any, messages: dict[str, _Message]) -> str:
    if field.type_name in messages:
        message = messages[field.type_name]
        return "map" if message.body.options.map_entry else f"message {message.name}"
    return "int32" if field.type_name else _ENCODINGS.get(type_name(field), type_name(field))


def _number_label(field: Any, parent: _Message) -> int:
    """Return the label that the source gives to a numeric field; otherwise 0."""
    if field.type in (field.TYPE_STRING, field.TYPE_BYTES, field.TYPE_MESSAGE, field.TYPE_GROUP):
        return 0
    is_labelled = field.proto3_optional or (parent.is_proto2 and oneof_of(field) is None)
    return int(field.label) if is_labelled or field.label == field.LABEL_REPEATED else 0
