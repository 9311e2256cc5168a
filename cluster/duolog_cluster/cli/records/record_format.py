"""The output formats of `duolog consume -f`, which has the tokens of kcat."""

import re
from collections.abc import Callable, Iterable, Sequence
from functools import partial
from itertools import chain
from typing import Final

from duolog_protocol.batches.record_decoding import Headers
from duolog_runtime.settings.problems import UsageError

from ...operations.records.tables import RecordTable, once_each
from ..common import ESCAPE, escape
from ..output import printable_bytes

_Column = Sequence[bytes | None]


def _data(column: _Column) -> Iterable[bytes]:
    return filter(None, column) if all(column) else [data or b"" for data in column]


def _lengths(column: _Column) -> Iterable[int]:
    return [-1 if data is None else len(data) for data in column]


def _headers(headers: Headers) -> bytes:
    return b",".join(
        [b"%b=%b" % (name.encode(), b"NULL" if data is None else data) for name, data in headers]
    )


_TEXTS: Final[dict[str, Callable[[RecordTable], Iterable[bytes]]]] = {
    "%s": lambda table: _data(table.values),
    "%k": lambda table: _data(table.keys),
    "%t": lambda table: once_each(str.encode, table.topics),
    "%h": lambda table: table.from_headers(partial(map, _headers)),
}
_NUMBERS: Final[dict[str, Callable[[RecordTable], Iterable[int]]]] = {
    "%S": lambda table: _lengths(table.values),
    "%K": lambda table: _lengths(table.keys),
    "%p": lambda table: table.partitions,
    "%o": lambda table: table.offsets,
    "%T": lambda table: table.timestamps,
}


def formatter(text: str, *, is_escaped: bool = False) -> Callable[[RecordTable], bytes]:
    """Compile a format string. Raises ConfigError for an unknown token or escape.

    `is_escaped` shows the control characters of records as text; those of the format remain.
    """
    template, fields = b"", list[str]()
    for token in re.findall(rf"{ESCAPE}|%.|[^%\\]+|.", text, re.DOTALL):
        if token[0] == "\\":
            escaped = escape(token)
            if escaped is None:
                raise UsageError("--format", text, f"unknown escape {token!r} in --format {text!r}")
            template += escaped.replace(b"%", b"%%")
        elif token in _TEXTS or token in _NUMBERS:
            template += b"%b" if token in _TEXTS else b"%d"
            fields.append(token)
        elif token[0] == "%" and token != "%%":
            raise UsageError("--format", text, f"unknown token {token!r} in --format {text!r}")
        else:
            template += token.encode()

    def column(table: RecordTable, token: str) -> Iterable[object]:
        if token in _NUMBERS:
            return _NUMBERS[token](table)
        return map(printable_bytes, _TEXTS[token](table)) if is_escaped else _TEXTS[token](table)

    def lines(table: RecordTable) -> bytes:
        columns = [column(table, token) for token in fields]
        cells = columns[0] if len(columns) == 1 else chain.from_iterable(zip(*columns, strict=True))
        return template * table.size % tuple(cells)

    return lines
