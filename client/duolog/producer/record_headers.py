"""Checks and converts the headers that a program gives to `send`.

The build compiles this module.
"""

from collections.abc import Iterable, Mapping
from typing import Any

from ..arguments import ArgumentTypeError


def header_pairs(given: Any) -> Any:
    """Return `Headers` as a tuple of (name, bytes or None). Text becomes UTF-8.

    Raises TypeError.
    """
    checked: list[Any] = []
    for pair in _pairs_of(given):
        checked.append(pair if _is_final(pair) else _converted(pair))
    return tuple(checked)


def _pairs_of(given: Any) -> Any:
    if type(given) is list:  # the abstract classes below are slow to check
        return given
    if type(given) is dict or isinstance(given, Mapping):
        return given.items()
    if isinstance(given, (str, bytes)) or not isinstance(given, Iterable):
        raise _wrong_headers(given)
    return given


def _is_final(pair: Any) -> bool:
    if type(pair) is not tuple or len(pair) != 2:
        return False
    return type(pair[0]) is str and type(pair[1]) is bytes


def _converted(pair: Any) -> Any:
    if not isinstance(pair, (tuple, list)) or len(pair) != 2:
        raise _wrong_headers(pair)
    name: Any = pair[0]
    value: Any = pair[1]
    if not isinstance(name, str):
        raise ArgumentTypeError(f"a header name must be str, got {type(name).__name__} {name!r}")
    if value is None or isinstance(value, bytes):
        return name, value
    if isinstance(value, str):
        return name, value.encode()
    if isinstance(value, (bytearray, memoryview)):
        return name, bytes(value)
    raise ArgumentTypeError(
        f"the value of header {name!r} must be bytes, str or None, got "
        f"{type(value).__name__} {value!r}"
    )


def _wrong_headers(given: object) -> TypeError:
    return TypeError(
        f"headers must be a dict or a list of (name, value) pairs, got {type(given).__name__} "
        f"{given!r}"
    )
