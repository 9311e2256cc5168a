"""Supplements Protobuf's standard conversion between messages and JSON.

It renders messages that have no standard JSON form, and explains why a given JSON value does not
fit a message type.
"""

import base64
import contextlib
import json
from typing import Any, Final

from google.protobuf import descriptor_pb2, json_format, message_factory
from google.protobuf.message import DecodeError

from .json_text import load, shown

_FAILURES: Final = (json_format.Error, DecodeError, ValueError, TypeError)


def text_of(message: Any) -> str:
    """Return a message as JSON."""
    return json.dumps(_value_of(message), ensure_ascii=False, default=_characters)


def _characters(data: bytes) -> str:
    return data.decode(errors="backslashreplace")


def _standard(message: Any) -> Any:
    return json_format.MessageToDict(
        message,
        preserving_proto_field_name=True,
        always_print_fields_with_no_presence=True,
        descriptor_pool=message.DESCRIPTOR.file.pool,
    )


def _value_of(message: Any) -> Any:
    """Show the fields of a `Timestamp` out of range, an `Any` of unknown type and the like."""
    with contextlib.suppress(*_FAILURES):
        return _standard(message)
    rest, found = type(message)(), {}
    rest.CopyFrom(message)
    for field, value in message.ListFields():
        if field.message_type is None or field.is_extension:
            continue
        if not _is_map(field):
            found[field.name] = [*map(_value_of, value)] if field.is_repeated else _value_of(value)
        elif field.message_type.fields_by_name["value"].message_type:
            found[field.name] = {key: _value_of(each) for key, each in value.items()}
    for name in found:
        rest.ClearField(name)
    if not _is_well_known(message.DESCRIPTOR):
        return _standard(rest) | found
    return {field.name: _raw(field, value) for field, value in rest.ListFields()} | found


def _raw(field: Any, value: Any) -> Any:
    if isinstance(value, bytes):
        return base64.b64encode(value).decode()
    if isinstance(value, float):
        return json.dumps(value)  # only NaN and infinity have no standard form
    return list(value) if field.is_repeated else value


def explanation(text: str, kind: Any) -> str | None:
    """Return the first field of a record that does not fit a class, and what it allows."""
    with contextlib.suppress(ValueError):
        return _problem(load(text), kind.DESCRIPTOR, "")
    return None


def _problem(document: Any, message: Any, prefix: str) -> str | None:
    if not isinstance(document, dict) or _is_well_known(message):
        return None
    fields = {name: each for each in message.fields for name in (each.name, each.json_name)}
    for name, value in document.items():
        try:
            empty = message_factory.GetMessageClass(message)()
            json_format.ParseDict({name: value}, empty, descriptor_pool=message.file.pool)
        except _FAILURES as error:
            place = prefix + name
            if name not in fields:
                known = ", ".join(each.name for each in message.fields)
                return f"{message.full_name} has no field {place!r}; it has {known}"
            inner = fields[name].message_type
            if inner and not _is_map(fields[name]):
                items = enumerate(value) if isinstance(value, list) else [(None, value)]
                for index, each in items:
                    at = f"{place}." if index is None else f"{place}[{index}]."
                    if problem := _problem(each, inner, at):
                        return problem
            detail = f" ({error})" if inner else ""
            return (
                f"field {place!r} is {shown(value)}, but must be {_allowed(fields[name])}{detail}"
            )
    return None


def _allowed(field: Any) -> str:
    if _is_map(field):
        return f"a map with values that are {_allowed(field.message_type.fields_by_name['value'])}"
    if field.enum_type:
        one = f"one of {', '.join(each.name for each in field.enum_type.values)}"
    elif field.message_type:
        one = f"a message {field.message_type.full_name}"
    else:
        name = descriptor_pb2.FieldDescriptorProto.Type.Name(field.type)[5:].lower()
        one = "bytes in base64" if name == "bytes" else f"of the type {name}"
    return f"a list with items that are {one}" if field.is_repeated else one


def _is_map(field: Any) -> bool:
    return bool(field.message_type and field.message_type.GetOptions().map_entry)


def _is_well_known(message: Any) -> bool:
    return bool(message.file.package == "google.protobuf")
