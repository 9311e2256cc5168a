"""The reader of DER, for certificates, distinguished names and PKCS#12 stores.

The library `cryptography` returns neither the encoded values of a name, which Java prints, nor the
attributes of a store's certificates.

Source: X.690, sections 8.1 and 10.
"""

from typing import Final

from .errors import DecodeError

SEQUENCE: Final = 0x30


class DerReader:
    """Reads DER elements one after another. Its methods raise DecodeError for malformed data.

    `max_length_bytes` limits the size of a length field; the default is Java's limit.
    """

    __slots__ = ("_data", "_max_length_bytes", "_position")

    def __init__(self, data: bytes, *, max_length_bytes: int = 4) -> None:
        self._data = data
        self._max_length_bytes = max_length_bytes
        self._position = 0

    def has_more(self) -> bool:
        """Return whether another element follows."""
        return self._position < len(self._data)

    def next_tag(self) -> int:
        """Return the tag of the next element, without reading past it."""
        if not self.has_more():
            raise DecodeError("the DER data ends early")
        return self._data[self._position]

    def enter(self, tag: int) -> DerReader:
        """Return a reader of the next element's content."""
        return DerReader(self.content(tag), max_length_bytes=self._max_length_bytes)

    def content(self, tag: int) -> bytes:
        """Return the content of the next element, which must have this tag."""
        found = self.next_tag()
        if found != tag:
            raise DecodeError(f"DER element has the tag {found:#x}, expected {tag:#x}")
        start, end = self._bounds()
        self._position = end
        return self._data[start:end]

    def element(self) -> bytes:
        """Return the whole next element, including tag and length."""
        begin = self._position
        _, self._position = self._bounds()
        return self._data[begin : self._position]

    def skip(self) -> None:
        """Skip the next element."""
        _, self._position = self._bounds()

    def _bounds(self) -> tuple[int, int]:
        """Return the start and the end of the next element's content."""
        data, start = self._data, self._position + 2
        if start > len(data):
            raise DecodeError("the DER data ends early")
        size = data[start - 1]
        if size & 0x80:
            count = size & 0x7F
            if not 1 <= count <= self._max_length_bytes or start + count > len(data):
                raise DecodeError(f"DER length field of {count} bytes is not supported")
            size = int.from_bytes(data[start : start + count], "big")
            start += count
        if start + size > len(data):
            raise DecodeError("the DER data ends early")
        return start, start + size
