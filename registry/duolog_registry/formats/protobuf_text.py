"""Prints a Protobuf file descriptor as `.proto` source, for clients that need the text."""

import contextlib
import re
from collections.abc import Iterable, Iterator
from typing import Any, Final

from google.protobuf import descriptor_pb2, message_factory, text_encoding, text_format

_FIELD: Final = descriptor_pb2.FieldDescriptorProto


def source_of(file: Any, pool: Any, *, sort: bool) -> str:
    """Return the source. `pool` knows the custom options; `sort` orders imports and fields."""
    return "\n".join(_Printer(file, pool, sort).lines()) + "\n"


def type_name(field: Any) -> str:
    """Return the type of a field as the source names it."""
    return str(field.type_name or _FIELD.Type.Name(field.type).removeprefix("TYPE_").lower())


def oneof_of(field: Any) -> int | None:
    """Return the index of the declared oneof that contains a field."""
    is_member = field.HasField("oneof_index") and not field.proto3_optional
    return field.oneof_index if is_member else None


class _Printer:
    def __init__(self, file: Any, pool: Any, sort: bool) -> None:
        self._file, self._pool, self._sort = file, pool, sort
        self._syntax = file.syntax or "proto2"

    def lines(self) -> Iterator[str]:
        file = self._file
        if self._syntax == "editions":
            yield f'edition = "{descriptor_pb2.Edition.Name(file.edition).partition("_")[2]}";'
        else:
            yield f'syntax = "{self._syntax}";'
        if file.package:
            yield f"package {file.package};"
        imports = [
            f"import {'public ' * (at in file.public_dependency)}{_quoted(name)};"
            for at, name in enumerate(file.dependency)
        ]
        yield from sorted(imports) if self._sort else imports
        yield from self._statements(file)
        yield ""
        yield from self._scope(file, f".{file.package}".rstrip("."), file.message_type, [])
        for service in file.service:
            body = self._statements(service)
            for each in service.method:
                given = f"{'stream ' * each.client_streaming}{each.input_type}"
                returned = f"{'stream ' * each.server_streaming}{each.output_type}"
                head = f"rpc {each.name}({given}) returns ({returned})"
                body += _block(head, self._statements(each))
            yield from _block(f"service {service.name}", body)

    def _scope(self, parent: Any, path: str, messages: Any, fields: list[Any]) -> Iterator[str]:
        """Yield fields and types in an order that keeps the index of each nested message.

        A map or a group declares a nested message at the place of its field.
        """
        waiting = {f"{path}.{each.name}": each for each in messages}
        groups = {
            each.type_name
            for each in (*fields, *parent.extension)
            if each.type == _FIELD.TYPE_GROUP
        }
        inline = {n: each for n, each in waiting.items() if each.options.map_entry or n in groups}

        def declared_before(end: str | None) -> Iterator[str]:
            while waiting and (name := next(iter(waiting))) != end:
                each = waiting.pop(name)
                if name not in inline:
                    yield from _block(f"message {each.name}", self._message(each, name))

        members: dict[int | None, list[Any]] = {}
        for field in fields:
            members.setdefault(oneof_of(field), []).append(field)
        for field in fields:
            if field.type_name in inline:
                yield from declared_before(field.type_name)
            if (index := oneof_of(field)) is None:
                yield from self._field(field, inline)
            elif index in members:
                oneof = parent.oneof_decl[index]
                body = [line for each in members.pop(index) for line in self._field(each, inline)]
                yield from _block(f"oneof {oneof.name}", self._statements(oneof) + body)
        yield from declared_before(None)
        for enum in parent.enum_type:
            body = self._statements(enum) + self._reserved(enum, 0)
            body += [f"{v.name} = {v.number}{_brackets(self._options(v))};" for v in enum.value]
            yield from _block(f"enum {enum.name}", body)
        for field in parent.extension:
            yield from _block(f"extend {field.extendee}", self._field(field, inline))

    def _message(self, message: Any, path: str) -> Iterator[str]:
        yield from self._statements(message) + self._reserved(message, 1)
        for each in message.extension_range:
            yield f"extensions {each.start} to {each.end - 1};"
        fields = sorted(message.field, key=lambda each: each.number if self._sort else 0)
        yield from self._scope(message, path, message.nested_type, fields)

    def _field(self, field: Any, inline: dict[str, Any]) -> list[str]:
        options = self._options(field)
        if field.HasField("default_value"):
            value = field.default_value
            texts = {_FIELD.TYPE_STRING: _quoted(value), _FIELD.TYPE_BYTES: f'"{value}"'}
            options.append(f"default = {texts.get(field.type, value)}")
        camel_case = re.sub("_+(.?)", lambda found: found[1].upper(), field.name)
        if field.json_name not in ("", camel_case):
            options.append(f"json_name = {_quoted(field.json_name)}")
        label = _FIELD.Label.Name(field.label).removeprefix("LABEL_").lower() + " "
        is_labelled = self._syntax == "proto2" and oneof_of(field) is None
        if label == "optional " and not (is_labelled or field.proto3_optional):
            label = ""
        end = f"= {field.number}{_brackets(options)}"
        inner = inline.get(field.type_name)
        if inner is not None and inner.options.map_entry:
            return [f"map<{', '.join(map(type_name, inner.field))}> {field.name} {end};"]
        if inner is not None and field.type == _FIELD.TYPE_GROUP:
            return _block(f"{label}group {inner.name} {end}", self._message(inner, field.type_name))
        return [f"{label}{type_name(field)} {field.name} {end};"]

    def _reserved(self, parent: Any, end_excess: int) -> list[str]:
        found = [f"{each.start} to {each.end - end_excess}" for each in parent.reserved_range]
        found += [n if self._syntax == "editions" else _quoted(n) for n in parent.reserved_name]
        return [f"reserved {each};" for each in found]

    def _statements(self, parent: Any) -> list[str]:
        return [f"option {each};" for each in self._options(parent)]

    def _options(self, parent: Any) -> list[str]:
        if not parent.HasField("options"):
            return []
        options, found = parent.options, []
        with contextlib.suppress(KeyError):  # the pool has the type only if a file extends it
            extended = self._pool.FindMessageTypeByName(options.DESCRIPTOR.full_name)
            data = options.SerializeToString()
            options = message_factory.GetMessageClass(extended).FromString(data)
        for field, value in options.ListFields():
            name = f"({field.full_name})" if field.is_extension else field.name
            values = value if field.is_repeated else [value]
            found += [f"{name} = {_constant(field, each)}" for each in values]
        return found


def _constant(field: Any, value: Any) -> str:
    if field.message_type is not None:
        return f"{{ {text_format.MessageToString(value, as_one_line=True)} }}"
    if field.enum_type is not None:
        return str(field.enum_type.values_by_number[value].name)
    return _quoted(value) if isinstance(value, str | bytes) else str(value).lower()


def _quoted(text: str | bytes) -> str:
    return f'"{text_encoding.CEscape(text, as_utf8=isinstance(text, str))}"'


def _brackets(options: list[str]) -> str:
    return f" [{', '.join(options)}]" if options else ""


def _block(head: str, body: Iterable[str]) -> list[str]:
    return [f"{head} {{", *(f"  {line}" for line in body), "}"]
