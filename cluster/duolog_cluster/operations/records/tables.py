"""Holds a group of records as one list for each field.

Batches are decoded into that form. A search or an output format can then treat a whole list with
one call, and only the few records that need it become objects.
"""

from collections.abc import Callable, Iterable, Sequence
from itertools import chain
from operator import itemgetter
from typing import Any, Final, NamedTuple

from duolog_protocol.batches.record_columns import read_headers
from duolog_protocol.batches.record_decoding import Headers, Record, tuples_of

GROUP_RECORDS: Final = 2000
OBJECT_BYTES: Final = 200
"""Estimate for the objects of a record or a header, without their data."""


class RecordTable(NamedTuple):
    """The fields of `Record` in its order, and the state of each record's transaction."""

    topics: Sequence[str]
    partitions: Sequence[int]
    offsets: Sequence[int]
    timestamps: Sequence[int]
    timestamp_types: Sequence[int]
    keys: Sequence[bytes | None]
    values: Sequence[bytes | None]
    stored_headers: Sequence[Headers | bytes]
    """Those from a batch stay encoded, because most jobs never look at them."""
    transactions: Sequence[str]
    """Committed, aborted or unstable. Empty without a transaction, or if that is unknown."""

    @classmethod
    def of(cls, records: Sequence[Record]) -> RecordTable:
        """Return the table of records."""
        columns = zip(*records, strict=True) if records else [()] * len(Record._fields)
        return cls._make((*columns, [""] * len(records)))

    @property
    def size(self) -> int:
        """Number of records."""
        return len(self.offsets)

    def records(self) -> list[Record]:
        """Return an object for each record."""
        return tuples_of(Record, *self[:-2], self.headers())

    def record(self, at: int) -> Record:
        """Return one record."""
        fields = [column[at] for column in self[:-2]]
        return Record._make([*fields, _decoded(self.stored_headers[at])])

    def headers(self) -> list[Headers]:
        """Return the headers of each record."""
        return self.from_headers(list)

    def from_headers[V](self, convert: Callable[[list[Headers]], Iterable[V]]) -> list[V]:
        """Return a value for each record. `convert` gets each distinct set of headers once."""
        distinct = set(self.stored_headers)
        results = dict(zip(distinct, convert(list(map(_decoded, distinct))), strict=True))
        return list(map(results.__getitem__, self.stored_headers))

    def encoded_headers(self) -> Sequence[bytes] | None:
        """Return the headers of each record as a batch has them; None if they are decoded."""
        column: Any = self.stored_headers
        return column if column and isinstance(column[0], bytes) else None

    def sliced(self, start: int | None, end: int | None = None, step: int = 1) -> RecordTable:
        """Return a slice of the records."""
        return RecordTable._make([column[start:end:step] for column in self])

    def groups(self) -> list[RecordTable]:
        """Divide the records into groups that can be examined without a long pause."""
        if self.size <= GROUP_RECORDS:
            return [self]
        return [self.sliced(at, at + GROUP_RECORDS) for at in range(0, self.size, GROUP_RECORDS)]

    def picked(self, places: Sequence[int]) -> RecordTable:
        """Return the records at increasing places."""
        if len(places) == self.size:
            return self
        return RecordTable._make([[column[at] for at in places] for column in self])

    def memory_bytes(self) -> int:
        """Estimate the memory that the records need."""
        headers = self.encoded_headers() or chain(*header_columns(self.headers()))
        parts: Iterable[Any] = chain(self.keys, self.values, headers)
        return OBJECT_BYTES * self.size + sum(map(len, filter(None, parts)))


def _decoded(headers: Headers | bytes) -> Headers:
    return read_headers(headers) if isinstance(headers, bytes) else headers


def header_columns(headers: Sequence[Headers]) -> tuple[list[str], list[bytes | None]]:
    """Return the names and the values of all headers of a group of records."""
    pairs = list(chain.from_iterable(filter(None, headers)))
    return list(map(itemgetter(0), pairs)), list(map(itemgetter(1), pairs))


def once_each[K, V](convert: Callable[[K], V], column: Sequence[K]) -> Iterable[V]:
    """Convert a column in which few values repeat, such as topics or timestamps."""
    return map({each: convert(each) for each in set(column)}.__getitem__, column)


def memory_bytes(record: Record) -> int:
    """Estimate the memory that a decoded record needs."""
    size = OBJECT_BYTES + len(record.key or b"") + len(record.value or b"")
    for name, value in record.headers:
        size += OBJECT_BYTES + len(name) + len(value or b"")
    return size
