"""Unpacks msgpack with limits, and checks each value against the type of its field.

The module `duolog_protocol.codec` declares the field types, and explains the limits. The build
compiles this module with mypyc.
"""

from __future__ import annotations

from abc import abstractmethod
from collections.abc import Callable, Sequence
from typing import Any, Final

import msgpack

from ..compiled import caused
from ..errors import DecodeError
from .framing import MAX_HEADER_BYTES

try:
    from mypy_extensions import mypyc_attr
except ImportError:  # only the compiler needs the real one
    from ..compiled import mypyc_attr  # type: ignore[assignment,no-redef,unused-ignore]

MAX_ARRAY_COUNT: Final = 1024
MAX_ARRAY_COUNT_UNKNOWN_PEER: Final = 64

_SMALL: Final = 1 << 60
"""Compiled code compares integers up to this size without allocating objects."""
_new_tuple: Final[Any] = tuple.__new__
_unpackb: Final[Any] = msgpack.unpackb
_MSGPACK_ERRORS: Final[Any] = (
    ValueError,
    TypeError,
    OverflowError,
    UnicodeDecodeError,
    msgpack.exceptions.UnpackException,
    msgpack.exceptions.ExtraData,
)


@mypyc_attr(allow_interpreted_subclasses=True)
class Cursor:
    """The read position in the attachments of a frame."""

    def __init__(self, buffer: Any, position: int, end: int) -> None:
        self.buffer = buffer
        self.position = position
        self.end = end

    def take(self, size_bytes: int) -> int:
        """Advance past an attachment and return its start position."""
        start = self.position
        if size_bytes > self.end - start:
            raise DecodeError(
                f"attachment of {size_bytes} bytes where {self.end - start} are left in the frame"
            )
        self.position = start + size_bytes
        return start

    def view(self, size_bytes: int) -> Any:
        """Advance past an attachment and return a `memoryview` of it."""
        start = self.take(size_bytes)
        return memoryview(self.buffer)[start : start + size_bytes]


def wrong(kind: str, value: object) -> DecodeError:
    """Return the error for a value that is not of the expected kind."""
    shown = repr(value)
    return DecodeError(f"expected {kind}, got {shown if len(shown) <= 60 else shown[:57] + '...'}")


class Reader:
    """Converts a msgpack value into the value of a field."""

    def __init__(self, kind: str, nullable: bool) -> None:
        self.kind = kind
        self.nullable = nullable
        self.low = 1
        self.high = 0
        """`read` would return an integer from `low` to `high` unchanged."""

    def __deepcopy__(self, _memo: object) -> Reader:
        return self  # it never changes, and `copy` cannot create a compiled object

    def __call__(self, value: Any, cursor: Cursor | None) -> Any:
        """Call `read`, as the `check` of a field type."""
        return self.read(value, cursor or Cursor(b"", 0, 0))

    @abstractmethod
    def read(self, value: Any, cursor: Cursor) -> Any:
        """Return the value of the field. Raises DecodeError."""

    def refuse_unless_null(self, value: Any) -> Any:
        """Return None for a permitted null. Raises DecodeError for any other value."""
        if value is not None or not self.nullable:
            raise wrong(self.kind, value)


class FunctionReader(Reader):
    """A field whose check is a function."""

    def __init__(self, check: Callable[[Any, Cursor], Any]) -> None:
        super().__init__("", False)
        self._check = check

    def read(self, value: Any, cursor: Cursor) -> Any:
        """See `Reader`."""
        return self._check(value, cursor)


def reader_of(check: Callable[[Any, Cursor], Any]) -> Reader:
    """Return the reader for the `check` of a field type."""
    return check if isinstance(check, Reader) else FunctionReader(check)


class IntegerReader(Reader):
    """An integer in a range."""

    def __init__(self, low: int, high: int) -> None:
        super().__init__(f"an integer in [{low}, {high}]", False)
        self.low, self.high = max(low, -_SMALL), min(high, _SMALL)
        self._minimum, self._maximum = low, high

    def read(self, value: Any, cursor: Cursor) -> Any:
        """See `Reader`."""
        if type(value) is not int or not self._minimum <= value <= self._maximum:
            raise wrong(self.kind, value)
        return value


class StringReader(Reader):
    """A UTF-8 string of limited size."""

    def __init__(self, max_bytes: int, nullable: bool) -> None:
        super().__init__(f"a string of at most {max_bytes} bytes" + " or null" * nullable, nullable)
        self._max_bytes = max_bytes
        self._safe_length = max_bytes // 4
        """A character takes at most four bytes, so a string of this length needs no encoding."""

    def read(self, value: Any, cursor: Cursor) -> Any:
        """See `Reader`."""
        if type(value) is str:
            text: str = value
            if len(text) <= self._safe_length or len(text.encode()) <= self._max_bytes:
                return value
        return self.refuse_unless_null(value)


class AttachmentReader(Reader):
    """An attachment, whose length is the value in the header."""

    def __init__(self, max_bytes: int, nullable: bool, copies: bool) -> None:
        """With `copies` the result is `bytes`, and else a `memoryview` of the frame."""
        super().__init__(f"an attachment length in [0, {max_bytes}]", nullable)
        self._max_bytes = max_bytes
        self._copies = copies

    def read(self, value: Any, cursor: Cursor) -> Any:
        """See `Reader`."""
        if type(value) is not int or not 0 <= value <= self._max_bytes:
            return self.refuse_unless_null(value)
        size_bytes: int = value
        if not self._copies:
            return cursor.view(size_bytes) if size_bytes else memoryview(b"")
        start = cursor.take(size_bytes)
        return bytes(cursor.buffer[start : start + size_bytes])


class ArrayReader(Reader):
    """A tuple of limited length."""

    def __init__(self, of: Reader, max_count: int, nullable: bool) -> None:
        kind = f"an array of at most {max_count} elements"
        super().__init__(kind + " or null" * nullable, nullable)
        self._of = of
        self._max_count = max_count

    def read(self, value: Any, cursor: Cursor) -> Any:
        """See `Reader`."""
        if type(value) is not tuple or len(value) > self._max_count:
            return self.refuse_unless_null(value)
        values: tuple[Any, ...] = value
        of = self._of
        return tuple([of.read(each, cursor) for each in values]) if values else value


class StructureReader(Reader):
    """A named tuple."""

    def __init__(self, cls: Any, readers: list[Reader], nullable: bool) -> None:
        super().__init__(f"{cls.__name__} with {len(readers)} fields", nullable)
        self._cls = cls
        self._readers = readers

    def read(self, value: Any, cursor: Cursor) -> Any:
        """See `Reader`."""
        readers = self._readers
        if type(value) is not tuple or len(value) != len(readers):
            return self.refuse_unless_null(value)
        values: tuple[Any, ...] = value
        changed: list[Any] | None = None
        for at, each in enumerate(values):
            reader = readers[at]
            if type(each) is int and reader.low <= each <= reader.high:
                continue
            found = reader.read(each, cursor)
            if found is not each:
                if changed is None:
                    changed = list(values)
                changed[at] = found
        return _new_tuple(self._cls, value if changed is None else changed)


class LongListReader(Reader):
    """A list in an attachment; with `inline_count`, a short one may be an array in the header."""

    def __init__(
        self, of: Reader, max_count: int, max_bytes: int, inline_count: int, nullable: bool
    ) -> None:
        inline = f"an array of at most {inline_count} elements or " if inline_count else ""
        kind = f"a list: {inline}an attachment length in [0, {max_bytes}]"
        super().__init__(kind + " or null" * nullable, nullable)
        self._of = of
        self._max_count = max_count
        self._max_bytes = max_bytes
        self._array = ArrayReader(of, inline_count, False) if inline_count else None

    def read(self, value: Any, cursor: Cursor) -> Any:
        """See `Reader`."""
        if self._array is not None and type(value) is tuple:
            return self._array.read(value, cursor)
        if type(value) is not int or not 0 <= value <= self._max_bytes:
            return self.refuse_unless_null(value)
        found = read_list(cursor.view(value), self._of, cursor, min(self._max_count, value), False)
        return found if self._array is None else tuple(found)


def read_list(
    packed: Any, of: Reader, cursor: Cursor, max_count: int | None, is_nested: bool
) -> list[Any]:
    """Decode a msgpack array element by element, so that `packed` bounds the memory.

    With `is_nested`, the array is the only element of another one. Raises DecodeError.
    """
    limit = max(len(packed), 1)
    unpacker = msgpack.Unpacker(
        use_list=False,
        max_buffer_size=limit,
        max_array_len=MAX_ARRAY_COUNT,
        max_map_len=0,
        max_ext_len=0,
        max_str_len=limit,
        max_bin_len=limit,
    )
    unpacker.feed(packed)
    try:
        if is_nested and unpacker.read_array_header() != 1:
            raise DecodeError("expected an array of one list")
        count: int = unpacker.read_array_header()
        if max_count is not None and count > max_count:
            raise wrong(f"a list of at most {max_count} elements", count)
        found: list[Any] = []
        while len(found) < count:
            found.append(of.read(unpacker.unpack(), cursor))
    except _MSGPACK_ERRORS as error:
        raise caused(DecodeError(f"list is not valid msgpack: {error!r}"), error)
    if unpacker.tell() != len(packed):
        raise DecodeError(f"{len(packed) - unpacker.tell()} bytes after the end of a list")
    return found


class MessageReader:
    """The fields of a message. Those that its version lacks get their defaults."""

    def __init__(self, cls: Any, readers: list[Reader], defaults: list[Any]) -> None:
        self._cls = cls
        self._readers = readers
        self._defaults = defaults

    def read(self, values: Sequence[Any], cursor: Cursor) -> Any:
        """Return the message. All attachments must be used up. Raises DecodeError."""
        cls, readers, found = self._cls, self._readers, list(values)
        at = 0
        try:
            for at, each in enumerate(found):
                reader = readers[at]
                if type(each) is not int or not reader.low <= each <= reader.high:
                    found[at] = reader.read(each, cursor)
        except DecodeError as error:
            raise DecodeError(f"{cls.__name__}.{cls._fields[at]}: {error}") from None
        if cursor.position != cursor.end:
            raise DecodeError(
                f"{cls.__name__}: {cursor.end - cursor.position} bytes after the last field"
            )
        if len(found) != len(readers):
            found.extend(self._defaults[len(found) :])
        return _new_tuple(cls, found)


def unpack_header(header: Any, max_array_count: int = MAX_ARRAY_COUNT) -> tuple[Any, ...]:
    """Decode a header. Raises DecodeError for anything other than one msgpack array."""
    return _unpack(header, "header", max_array_count, MAX_HEADER_BYTES)


def unpack_array(packed: Any) -> tuple[Any, ...]:
    """Decode one msgpack array, whose strings and bytes may have any length."""
    return _unpack(packed, "array", MAX_ARRAY_COUNT, len(packed))


def _unpack(packed: Any, what: str, max_array_count: int, max_item_bytes: int) -> tuple[Any, ...]:
    try:
        values = _unpackb(
            packed,
            use_list=False,
            max_array_len=max_array_count,
            max_map_len=0,
            max_ext_len=0,
            max_str_len=max_item_bytes,
            max_bin_len=max_item_bytes,
        )
    except _MSGPACK_ERRORS as error:
        raise caused(DecodeError(f"{what} is not valid msgpack: {error!r}"), error)
    if type(values) is not tuple:
        raise wrong(f"an array as {what}", values)
    return values


def cursor_of(frame: Any) -> Cursor:
    """Return a cursor at the first attachment of a frame."""
    buffer, _, header_end, end = frame
    return Cursor(buffer, header_end, end)
