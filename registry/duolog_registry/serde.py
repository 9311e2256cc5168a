"""Converts the keys and values of records between JSON and Confluent's wire format.

In that format, a key or value begins with a prefix that identifies its schema: a zero byte and the
schema's id. The prefix can instead be in a header of the record. In a header, it can also have a
second form: the byte 1 and the schema's GUID.

A Protobuf schema can define several message types. For Protobuf, the id or GUID is therefore
followed by *message indexes*, which select one of these types.
"""

import math
import uuid
from collections.abc import Iterable, Sequence
from typing import Final, NamedTuple, Protocol

from .errors import Code, RegistryError
from .schemas import Json, Schema, resolve
from .worker import Worker

_PREFIX_BYTES: Final = {b"\0": 5, b"\1": 17}
"""By the first byte."""
Headers = Sequence[tuple[str, bytes | None]]


class Source(Protocol):
    """Finds schemas. Its methods raise RegistryError."""

    async def with_id(self, schema_id: int | str) -> Json:
        """Return the schema with an id, or with a guid."""

    async def version(self, subject: str, number: int) -> Json:
        """Return a version, even a soft-deleted one; -1 means the latest that is not deleted."""


class Framed(NamedTuple):
    """A key or value that names a schema."""

    schema_id: int | str
    """An id or a guid."""
    data: bytes


class Decoded(NamedTuple):
    """The JSON of a key or value, or the reason for which there is none."""

    schema_id: int | None
    """None if the source does not know the id of a guid."""
    type: str
    text: str | None
    problem: str | None


def framed(data: bytes | None, headers: Headers, *, is_key: bool = False) -> Framed | None:
    """Return a key or value with the schema that it names, or None if it names none."""
    if data is None:
        return None
    if (at := _header_at(headers, is_key=is_key)) is not None:
        header = headers[at][1] or b""
        size = _PREFIX_BYTES[header[:1]]
        code = header[1:size]
        schema_id = str(uuid.UUID(bytes=code)) if header[0] else int.from_bytes(code)
        return Framed(schema_id, header[size:] + data)
    if len(data) >= 5 and data[0] == 0:
        return Framed(int.from_bytes(data[1:5]), data[5:])
    return None


def with_schema_id(
    data: bytes, headers: Headers, schema_id: int | uuid.UUID, *, is_key: bool = False
) -> tuple[bytes, Headers]:
    """Replace the id that `framed` finds. Returns the key or value, and the headers."""
    prefix = (
        b"\0" + schema_id.to_bytes(4) if isinstance(schema_id, int) else b"\1" + schema_id.bytes
    )
    at = _header_at(headers, is_key=is_key)
    if at is None:
        return prefix + data[5:], headers

    name, header = headers[at]
    assert header is not None, name
    replaced = name, prefix + header[_PREFIX_BYTES[header[:1]] :]
    return data, (*headers[:at], replaced, *headers[at + 1 :])


def _header_at(headers: Headers, *, is_key: bool) -> int | None:
    """Return the place of the last header that names the schema."""
    wanted = "__key_schema_id" if is_key else "__value_schema_id"
    for at in reversed(range(len(headers))):
        name, header = headers[at]
        if name == wanted and header and len(header) >= _PREFIX_BYTES.get(header[:1], math.inf):
            return at
    return None


class Serde:
    """Encodes and decodes records. It reads each schema once."""

    def __init__(self, source: Source, worker: Worker) -> None:
        self._source, self._worker = source, worker
        self._schemas: dict[int | str, tuple[int | None, Schema]] = {}
        self._latest: dict[str, int] = {}

    async def _schema(self, schema_id: int | str) -> tuple[int | None, Schema]:
        if schema_id not in self._schemas:
            entry = await self._source.with_id(schema_id)
            number = schema_id if isinstance(schema_id, int) else entry.get("id")
            self._schemas[schema_id] = number, await resolve(entry, self._source.version)
        return self._schemas[schema_id]

    async def decode(self, parts: Iterable[Framed | None]) -> dict[Framed | None, Decoded]:
        """Decode the results of `framed`. The answer has no entry for None."""
        by_id: dict[int | str, list[Framed]] = {}
        for each in filter(None, parts):
            by_id.setdefault(each.schema_id, []).append(each)
        found: dict[Framed | None, Decoded] = {}
        for schema_id, group in by_id.items():
            number, kind = schema_id if isinstance(schema_id, int) else None, ""
            try:
                number, schema = await self._schema(schema_id)
                kind = schema.type
                results = await self._worker.call("decode", schema, [each.data for each in group])
            except RegistryError as error:
                if error.error_code not in (Code.SCHEMA_NOT_FOUND, Code.INVALID_SCHEMA):
                    raise
                results = [(None, str(error))] * len(group)
            for each, (text, problem) in zip(group, results, strict=True):
                found[each] = Decoded(number, kind, text, problem)
        return found

    async def encode(self, subject: str, text: str, message: str = "") -> bytes:
        """Encode JSON with the latest version of a subject. Raises RegistryError.

        `message` names a type of a Protobuf schema; the default is the first.
        """
        (result,) = await self.encode_each(subject, [text], message)
        if isinstance(result, RegistryError):
            raise result
        return result

    async def encode_each(
        self, subject: str, texts: Sequence[str], message: str = ""
    ) -> list[bytes | RegistryError]:
        """Like `encode`, but with one call of the worker, and an error for each invalid text."""
        if subject not in self._latest:
            self._latest[subject] = (await self._source.version(subject, -1))["id"]
        schema_id = self._latest[subject]
        _, schema = await self._schema(schema_id)
        prefix = b"\0" + schema_id.to_bytes(4)
        return [
            prefix + data
            if problem is None
            else RegistryError(Code.INVALID_SCHEMA, f"Invalid {schema.type} record: {problem}")
            for data, problem in await self._worker.call("encode_each", schema, texts, message)
        ]
