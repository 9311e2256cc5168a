"""Converts the logical types of Avro between their raw values and text."""

import contextlib
import uuid
from datetime import UTC, date, datetime, time, timedelta
from decimal import MAX_EMAX, MAX_PREC, MIN_EMIN, Context, Decimal
from typing import Any, Final

from ..schemas import Json
from .avro_types import Type

_EPOCH: Final = datetime(1970, 1, 1)
_DAY, _MILLISECOND, _MICROSECOND = timedelta(1), timedelta(0, 0, 1000), timedelta(0, 0, 1)
_TIMES: Final = {
    "date": ("int", _DAY, "2024-05-01"),
    "time-millis": ("int", _MILLISECOND, "10:30:00"),
    "time-micros": ("long", _MICROSECOND, "10:30:00"),
    "timestamp-millis": ("long", _MILLISECOND, "2024-05-01T10:30:00Z"),
    "timestamp-micros": ("long", _MICROSECOND, "2024-05-01T10:30:00Z"),
    "local-timestamp-millis": ("long", _MILLISECOND, "2024-05-01T10:30:00"),
    "local-timestamp-micros": ("long", _MICROSECOND, "2024-05-01T10:30:00"),
}
"""Logical type -> its raw type, its unit and an example."""
_EXACT: Final = Context(MAX_PREC, Emax=MAX_EMAX, Emin=MIN_EMIN)
_MAX_PLAIN_SCALE: Final = 1000


def logical_type(kind: Type) -> str | None:
    """Return the logical type that has a text. The specification ignores an invalid one."""
    name = str(kind.node.get("logicalType"))
    if name == "decimal" and kind.kind in ("bytes", "fixed"):
        precision, scale = kind.node.get("precision"), kind.node.get("scale", 0)
        is_valid = type(precision) is type(scale) is int and 0 <= scale <= precision > 0
    elif name == "uuid":
        is_valid = kind.kind == "fixed" and kind.node["size"] == 16
    else:
        is_valid = name in _TIMES and _TIMES[name][0] == kind.kind
    return name if is_valid else None


def description(node: Json) -> str:
    """Return the values that a logical type allows, in words."""
    name = node["logicalType"]
    if name == "decimal":
        scale = node.get("scale", 0)
        return f"a decimal with at most {node['precision']} digits, {scale} of them after the point"
    if name == "uuid":
        return "a UUID"
    return f'a {name} such as "{_TIMES[name][2]}", or its raw {_TIMES[name][0]}'


def text_of(node: Json, raw: Any) -> Any:
    """Return the text of a value, or the raw value if no calendar or clock can show it."""
    name = node["logicalType"]
    if name == "decimal":
        scale = node.get("scale", 0)
        number = Decimal(int.from_bytes(raw, signed=True)).scaleb(-scale, _EXACT)
        return format(number, "f" if scale <= _MAX_PLAIN_SCALE else "e")
    if name == "uuid":
        return str(uuid.UUID(bytes=raw))
    with contextlib.suppress(OverflowError):
        moment = _EPOCH + raw * _TIMES[name][1]
        if name == "date":
            return moment.date().isoformat()
        if name.startswith("time-"):
            return moment.time().isoformat() if moment.date() == _EPOCH.date() else raw
        return moment.replace(tzinfo=None if name.startswith("local") else UTC).isoformat()
    return raw


def raw_of(node: Json, value: Any) -> Any:
    """Reverse `text_of`. Raises ValueError or ArithmeticError."""
    name = node["logicalType"]
    if name == "decimal":
        return _decimal_bytes(node, Decimal(str(value)))
    if not isinstance(value, str):
        return value
    if name == "uuid":
        return uuid.UUID(value).bytes if len(value) != 16 else value
    if name == "date":
        moment = datetime.combine(date.fromisoformat(value), time())
    elif name.startswith("time-"):
        moment = datetime.combine(_EPOCH, time.fromisoformat(value), None)
    elif name.startswith("local"):
        moment = datetime.fromisoformat(value).replace(tzinfo=None)
    else:
        moment = datetime.fromisoformat(value)
        moment = moment if moment.tzinfo else moment.astimezone()
    return (moment - _EPOCH.replace(tzinfo=moment.tzinfo and UTC)) // _TIMES[name][1]


def _decimal_bytes(node: Json, number: Decimal) -> bytes:
    scaled = number.scaleb(node.get("scale", 0), _EXACT)
    if not scaled.is_finite() or (scaled and scaled.adjusted() >= node["precision"]):
        raise ValueError(number)
    digits = int(scaled)
    if digits != scaled:
        raise ValueError(number)
    shortest = (~digits if digits < 0 else digits).bit_length() // 8 + 1
    return digits.to_bytes(node["size"] if node["type"] == "fixed" else shortest, signed=True)
