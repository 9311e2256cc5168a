"""Encodes and decodes the records of a test with the schemas of the schema registry.

It reads the schemas from the registry's Kafka topic, so faults that a test injects into the
registry's HTTP requests do not affect it.
"""

import json
from collections.abc import Callable, Sequence
from typing import Any

from duolog import ConsumerRecord
from duolog.admin.batches import Brokers
from duolog_protocol.errors import ConfigError, Error
from duolog_registry.errors import Code, RegistryError
from duolog_registry.schemas import Json
from duolog_registry.serde import Serde, framed
from duolog_registry.state import State
from duolog_registry.store import Store
from duolog_registry.worker import Worker


class _Source:
    def __init__(self, state: State) -> None:
        self._state = state

    async def with_id(self, schema_id: int | str) -> Json:
        return self._state.with_id(schema_id)[0]

    async def version(self, subject: str, number: int) -> Json:
        return self._state.version(subject, number, deleted=number != -1)


class Schemas:
    """The schemas of one cluster. The methods raise Error."""

    def __init__(self, settings: Callable[[], dict[str, Any]]) -> None:
        self._settings = settings
        self._store, self._worker = Store(), Worker()

    async def close(self) -> None:
        """End the process that runs the libraries of the formats."""
        await self._worker.aclose()

    async def _serde(self) -> Serde:
        async with Brokers(**self._settings()) as brokers:
            return Serde(_Source(await self._store.read(brokers)), self._worker)

    async def encode(self, topic: str, key: Any, value: Any) -> tuple[Any, bytes | None]:
        """Encode a value, and a key that has a subject. None stays None."""
        serde = await self._serde()
        if key is not None and not isinstance(key, bytes):
            try:
                key = await serde.encode(f"{topic}-key", _json_of(key))
            except RegistryError as error:
                if error.error_code != Code.SUBJECT_NOT_FOUND:
                    raise
        return key, None if value is None else await serde.encode(f"{topic}-value", _json_of(value))

    async def decode(self, records: Sequence[ConsumerRecord]) -> list[ConsumerRecord]:
        """Decode the values, and the keys that have a schema."""
        keys = [framed(each.key, each.headers, is_key=True) for each in records]
        values = [framed(each.value, each.headers) for each in records]
        found = await (await self._serde()).decode(keys + values)
        loaded = {part: json.loads(each.text) for part, each in found.items() if each.text}
        for each, value in zip(records, values, strict=True):
            if each.value is not None and value not in loaded:
                problem = found[value].problem if value else "it has no schema id"
                place = f"offset {each.offset} of {each.topic}-{each.partition}"
                raise Error(f"the value at {place} cannot be decoded: {problem}")
        return [
            each._replace(key=loaded.get(key, each.key), value=loaded.get(value))
            for each, key, value in zip(records, keys, values, strict=True)
        ]


def _json_of(value: Any) -> str:
    try:
        return json.dumps(value)
    except (TypeError, ValueError) as error:
        raise ConfigError(
            "value", value, "must be a JSON-serializable value, such as a dict"
        ) from error
