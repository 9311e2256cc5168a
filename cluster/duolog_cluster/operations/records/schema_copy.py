"""Takes the schemas of copied records to another registry, and rewrites their ids.

An id means something only in its own registry, so an unchanged record would be decoded with another
schema. `SchemaCopy.add` notes the schemas that the records name, `plan` checks them without a
change, and `register` stores them at the target. Then `rewritten` can replace the ids.
"""

import uuid
from collections.abc import Collection, Sequence
from contextlib import suppress
from typing import TYPE_CHECKING, Final, NamedTuple
from urllib.parse import quote

from duolog import Error
from duolog_protocol.batches.record_decoding import Record
from duolog_registry.errors import Code, RegistryError
from duolog_registry.schemas import Json
from duolog_registry.serde import Framed, framed, with_schema_id

from ..phrases import counted
from .selection import frames_of
from .tables import RecordTable
from .write_check import place_of

if TYPE_CHECKING:
    from duolog_registry.remote import Remote
    from duolog_registry.serde import Serde

PARTS: Final = ("key", "value")
_SAMPLES: Final = 21
"""Number of records that are decoded for each id. A binary number can look like an id."""
_MAX_IDS: Final = 10_000
_COPIED_FIELDS: Final = ("schema", "schemaType", "metadata", "ruleSet")
_NOT_FOUND: Final = (Code.SUBJECT_NOT_FOUND, Code.SCHEMA_NOT_FOUND)


class _Use(NamedTuple):
    """A schema that the keys or the values for one target topic name."""

    part: str
    schema_id: int | str
    topic: str


class _Version(NamedTuple):
    """A schema, with its subject at the target and its version at the source."""

    subject: str
    number: int
    schema_id: int | str


class Registries(NamedTuple):
    """The two registries. `serde` decodes with the source's schemas."""

    source: Remote
    target: Remote
    serde: Serde


class SchemaCopy:
    """The schemas of one copy."""

    def __init__(self, source_topic: str, parts: Collection[str]) -> None:
        """`parts` has those of `PARTS` whose ids are replaced."""
        self._source_topic = source_topic
        self._parts = parts
        self._samples: dict[_Use, list[Framed]] = {}
        self._places: dict[_Use, str] = {}
        self._versions: dict[_Use, _Version] = {}
        self._entries: dict[_Version, Json] = {}
        """The source's schemas, each after its references."""
        self._references: dict[tuple[str, int], _Version] = {}
        self._stored: dict[_Version, Json] = {}
        """The target's schemas."""
        self._new_subjects: set[str] = set()

    @property
    def is_needed(self) -> bool:
        """Whether any record names a schema."""
        return bool(self._samples)

    @property
    def missing_subjects(self) -> list[str]:
        """The subject of each schema that the target lacks."""
        return [version.subject for version in self._entries if version not in self._stored]

    def add(self, record: Record, topic: str) -> None:
        """Note the schemas of a record that goes to `topic`. Raises Error."""
        for part in self._parts:
            if frame := _frame_of(record, part):
                use = _Use(part, frame.schema_id, topic)
                if use not in self._samples:
                    self._samples[use], self._places[use] = [], place_of(record)
                    if len(self._samples) > _MAX_IDS:
                        raise self._refusal(use, f"is one of over {_MAX_IDS:,} different ids")
                if len(self._samples[use]) < _SAMPLES:
                    self._samples[use].append(frame)

    def concerns(self, table: RecordTable) -> bool:
        """Return whether `add` would note a schema for any of these records."""
        return any(frames_of(table, part) for part in self._parts)

    def refusal_without(self, flags: Sequence[str]) -> Error:
        """Return the error for a copy that lacks the registries of these flags."""
        use = next(iter(self._samples))
        problem = "can mean another schema at the target"
        return self._refusal(use, problem, f"Name the registries with {' and '.join(flags)}")

    def _refusal(
        self, use: _Use, problem: str, remedy: str = "Name the source's own registry with -r"
    ) -> Error:
        return Error(
            f"the {use.part} at {self._places[use]} names the schema id {use.schema_id}, which "
            f"{problem}. {remedy}, or add `--ignore {use.part}-schema` to copy the {use.part}s "
            "unchanged"
        )

    async def plan(self, registries: Registries) -> list[str]:
        """Find the schemas in both registries, and return the losses. Raises Error."""
        for use, samples in self._samples.items():
            decoded = await registries.serde.decode(samples)
            problems = [decoded[frame].problem for frame in samples if decoded[frame].text is None]
            if 2 * len(problems) > len(samples):
                raise self._refusal(use, f"the source's registry doesn't explain ({problems[0]})")
            entry = await registries.source.with_id(use.schema_id)
            self._versions[use] = await self._version_of(registries.source, use, entry)
            await self._collect(registries.source, self._versions[use], entry)

        for version, entry in self._entries.items():
            if all(reference in self._stored for reference in self._references_of(entry)):
                await self._look_up(registries.target, version)

        existing = await registries.target.call("GET", "/subjects", list)
        missing = self.missing_subjects
        self._new_subjects = set(missing).difference(existing)
        return [
            f"The target's subject {subject} gets {counted(missing.count(subject), 'schema')} of "
            "the source, and producers that use its latest version then switch to the last one."
            for subject in sorted(set(missing) - self._new_subjects)
        ]

    async def _version_of(self, source: Remote, use: _Use, entry: Json) -> _Version:
        """Choose the subject. One that is named after the source topic gets the target's name."""
        usual = f"{self._source_topic}-{use.part}"
        known: list[Json] = []
        if number := use.schema_id if isinstance(use.schema_id, int) else entry.get("id"):
            known = await source.call("GET", f"/schemas/ids/{number}/versions?deleted=true", list)

        prefix = f"{self._source_topic}-"
        known.sort(key=lambda x: (x["subject"] != usual, not x["subject"].startswith(prefix)))
        subject, version = (known[0]["subject"], known[0]["version"]) if known else (usual, 0)
        if subject.startswith(prefix):
            subject = f"{use.topic}-{subject.removeprefix(prefix)}"
        return _Version(subject, version, number or use.schema_id)

    async def _collect(self, source: Remote, version: _Version, entry: Json) -> None:
        for reference in entry.get("references") or ():
            key = reference["subject"], reference["version"]
            if key not in self._references:
                referenced = await source.version(*key)
                self._references[key] = _Version(*key, referenced["id"])
                await self._collect(source, self._references[key], referenced)
        self._entries[version] = entry

    def _references_of(self, entry: Json) -> list[_Version]:
        references = entry.get("references") or ()
        return [self._references[each["subject"], each["version"]] for each in references]

    def _request(self, version: _Version) -> Json:
        """Return a schema for the target, whose references have other version numbers."""
        entry = self._entries[version]
        pairs = zip(entry.get("references") or (), self._references_of(entry), strict=True)
        references = [old | {"version": self._stored[new]["version"]} for old, new in pairs]
        fields = {name: entry[name] for name in _COPIED_FIELDS if entry.get(name)}
        return fields | {"references": references}

    async def _look_up(self, target: Remote, version: _Version) -> None:
        path = f"/subjects/{quote(version.subject, safe='')}"
        try:
            self._stored[version] = await target.call("POST", path, dict, self._request(version))
        except RegistryError as error:
            if error.error_code not in _NOT_FOUND:
                raise

    async def register(self, target: Remote) -> int:
        """Store the missing schemas, the oldest first, and return their number. Raises Error."""
        missing = sorted(version for version in self._entries if version not in self._stored)

        async def store(version: _Version) -> None:
            if version in self._stored or version in begun:
                return
            begun.add(version)
            older = [x for x in missing if x.subject == version.subject and x < version]
            for needed in *older, *self._references_of(self._entries[version]):
                await store(needed)
            await self._store(target, version)

        begun: set[_Version] = set()
        for version in missing:
            await store(version)
        return len(missing)

    async def _store(self, target: Remote, version: _Version) -> None:
        subject, request = quote(version.subject, safe=""), self._request(version)
        try:
            await target.call("POST", f"/subjects/{subject}/versions", dict, request)
        except RegistryError as error:
            is_incompatible = error.error_code in (409, Code.INCOMPATIBLE)
            if not (is_incompatible and version.subject in self._new_subjects):
                error.add_note(
                    f"the target's subject {version.subject} refuses the source's schema"
                )
                raise

            # The subject has only the source's versions, which the source has accepted.
            await self._store_unchecked(target, subject, request)
        self._stored[version] = await target.call("POST", f"/subjects/{subject}", dict, request)

    async def _store_unchecked(self, target: Remote, subject: str, request: Json) -> None:
        path, level = f"/config/{subject}", None
        with suppress(RegistryError):
            level = (await target.call("GET", path, dict)).get("compatibilityLevel")
        await target.call("PUT", path, dict, {"compatibility": "NONE"})
        try:
            await target.call("POST", f"/subjects/{subject}/versions", dict, request)
        finally:
            if level:
                await target.call("PUT", path, dict, {"compatibility": level})
            else:
                await target.call("DELETE", path, object)

    def rewritten(self, record: Record, topic: str) -> Record:
        """Return a record with the target's ids. Call this after `register`."""
        for part in self._parts:
            if frame := _frame_of(record, part):
                stored = self._stored[self._versions[_Use(part, frame.schema_id, topic)]]
                has_guid = isinstance(frame.schema_id, str) and stored.get("guid")
                new_id = uuid.UUID(stored["guid"]) if has_guid else stored["id"]
                data, headers = with_schema_id(
                    getattr(record, part), record.headers, new_id, is_key=part == "key"
                )
                record = record._replace(key=data) if part == "key" else record._replace(value=data)
                record = record._replace(headers=tuple(headers))
        return record


def _frame_of(record: Record, part: str) -> Framed | None:
    frame = framed(getattr(record, part), record.headers, is_key=part == "key")
    return frame if frame and frame.schema_id else None  # no schema has the id 0
