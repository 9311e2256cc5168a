"""Reads integers, strings and other fields in Kafka's encoding from stored or embedded bytes.

Such bytes are the subscriptions of group members, and the records of internal topics.
"""

from typing import ClassVar, Final

from ..errors import DecodeError

MAX_STRING_BYTES: Final = 0x7FFF


class FieldReader:
    """Reads fields one after the other. Every method raises `error`."""

    __slots__ = ("_data", "_is_flexible", "_position")

    error: ClassVar[type[Exception]] = DecodeError

    def __init__(self, data: bytes) -> None:
        self._data = data
        self._position = 0
        self._is_flexible = False

    @property
    def is_at_end(self) -> bool:
        """Whether all bytes were read."""
        return self._position == len(self._data)

    def version(self, flexible_version: int) -> int:
        """Read the version of a value. `flexible_version`, the newest, has compact lengths."""
        version = self.i16()
        if not 0 <= version <= flexible_version:
            raise self.error(f"version {version} of the value is unknown")
        self._is_flexible = version == flexible_version
        return version

    def i8(self) -> int:
        """Read an integer of 8 bits."""
        return int.from_bytes(self._take(1), "big", signed=True)

    def i16(self) -> int:
        """Read an integer of 16 bits."""
        return int.from_bytes(self._take(2), "big", signed=True)

    def i32(self) -> int:
        """Read an integer of 32 bits."""
        return int.from_bytes(self._take(4), "big", signed=True)

    def i64(self) -> int:
        """Read an integer of 64 bits."""
        return int.from_bytes(self._take(8), "big", signed=True)

    def string(self) -> str:
        """Read a string that must not be null."""
        text = self.nullable()
        if text is None:
            raise self.error(f"a string before byte {self._position} is null")
        return text

    def nullable(self) -> str | None:
        """Read a string or null."""
        size = self._unsigned_varint() - 1 if self._is_flexible else self.i16()
        if size == -1:
            return None
        try:
            return self._take(size).decode()
        except UnicodeDecodeError as error:
            raise self.error(f"the string before byte {self._position} is not UTF-8") from error

    def blob(self) -> bytes:
        """Read bytes with their length."""
        return self._take(self._unsigned_varint() - 1 if self._is_flexible else self.i32())

    def nullable_blob(self) -> bytes | None:
        """Read bytes with their length, or null."""
        size = self._unsigned_varint() - 1 if self._is_flexible else self.i32()
        return None if size == -1 else self._take(size)

    def array_length(self, *, nullable: bool = False) -> int:
        """Read the number of elements of an array; null counts as empty."""
        length = self._unsigned_varint() - 1 if self._is_flexible else self.i32()
        if nullable and length == -1:
            return 0
        if not 0 <= length <= len(self._data) - self._position:
            raise self.error(f"an array before byte {self._position} has length {length}")
        return length

    def tagged_fields(self) -> dict[int, bytes]:
        """Read the end of a structure in a flexible version. Returns the values by tag."""
        count = self._unsigned_varint() if self._is_flexible else 0
        return {self._unsigned_varint(): self._take(self._unsigned_varint()) for _ in range(count)}

    def rest(self) -> bytes:
        """Read all remaining bytes."""
        return self._take(len(self._data) - self._position)

    def _take(self, size: int) -> bytes:
        start = self._position
        end = start + size
        if size < 0 or end > len(self._data):
            raise self.error(
                f"a field of {size} bytes at byte {start} does not fit into {len(self._data)} bytes"
            )
        self._position = end
        return self._data[start:end]

    def _unsigned_varint(self) -> int:
        number = shift = 0
        while shift < 35:
            byte = self._take(1)[0]
            number |= (byte & 0x7F) << shift
            if byte < 0x80:
                return number
            shift += 7
        raise self.error(f"a length before byte {self._position} has over five bytes")
