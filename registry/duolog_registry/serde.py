"""Converts between JSON and Confluent's wire format: a zero byte, the schema's id, the data."""

from __future__ import annotations

from collections.abc import Sequence
from typing import NamedTuple, Protocol

from .errors import Code, RegistryError
from .schemas import Json, Schema, resolve
from .worker import Worker


class Source(Protocol):
    """Finds schemas. Its methods raise RegistryError."""

    async def with_id(self, schema_id: int) -> Json:
        """Return the schema with an id."""

    async def version(self, subject: str, number: int) -> Json:
        """Return a version, even a soft-deleted one; -1 means the latest that is not deleted."""


class Decoded(NamedTuple):
    """The JSON of a key or value, or the reason for which there is none."""

    schema_id: int
    type: str
    text: str | None
    problem: str | None


class Serde:
    """Encodes and decodes records. It reads each schema once."""

    def __init__(self, source: Source, worker: Worker) -> None:
        self._source, self._worker = source, worker
        self._schemas: dict[int, Schema] = {}
        self._latest: dict[str, int] = {}

    async def _schema(self, schema_id: int) -> Schema:
        if schema_id not in self._schemas:
            entry = await self._source.with_id(schema_id)
            self._schemas[schema_id] = await resolve(entry, self._source.version)
        return self._schemas[schema_id]

    async def decode(self, values: Sequence[bytes | None]) -> dict[bytes, Decoded]:
        """Decode those of `values` that begin as the wire format does."""
        by_id: dict[int, list[bytes]] = {}
        for each in values:
            if each and each[0] == 0 and len(each) >= 5:
                by_id.setdefault(int.from_bytes(each[1:5]), []).append(each)
        found = {}
        for schema_id, part in by_id.items():
            kind = ""
            try:
                schema = await self._schema(schema_id)
                kind = schema.type
                results = await self._worker.call("decode", schema, [each[5:] for each in part])
            except RegistryError as error:
                if error.error_code not in (Code.SCHEMA_NOT_FOUND, Code.INVALID_SCHEMA):
                    raise
                results = [(None, str(error))] * len(part)
            for each, (text, problem) in zip(part, results, strict=True):
                found[each] = Decoded(schema_id, kind, text, problem)
        return found

    async def encode(self, subject: str, text: str, message: str = "") -> bytes:
        """Encode JSON with the latest version of a subject. Raises RegistryError.

        `message` names a type of a Protobuf schema; the default is the first.
        """
        if subject not in self._latest:
            self._latest[subject] = (await self._source.version(subject, -1))["id"]
        schema_id = self._latest[subject]
        data = await self._worker.call("encode", await self._schema(schema_id), text, message)
        return b"".join([b"\0", schema_id.to_bytes(4), data])
