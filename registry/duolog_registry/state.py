"""The registry's schemas and settings in memory, and the records that store them in Kafka.

The registry builds this state by replaying the records of the topic `_schemas`.
"""

import hashlib
import json
import uuid
from collections.abc import Iterator
from typing import Final

from .errors import Code, RegistryError
from .schemas import TYPES, Json, type_of

Record = tuple[Json, Json | None]
"""Key and value; None is a tombstone."""
HIGHEST_ID: Final = "__highest_id"
"""Subject of a NOOP record that keeps the highest id when compaction removes its schema."""
MAX_NUMBER: Final = 2**31 - 1
_IDS_PER_LOSS: Final = 1_000_000
DEFAULT_CONTEXT: Final = ":.:"
LEVELS: Final = (
    "NONE",
    "BACKWARD",
    "FORWARD",
    "FULL",
    "BACKWARD_TRANSITIVE",
    "FORWARD_TRANSITIVE",
    "FULL_TRANSITIVE",
)
_KINDS: Final = ("SCHEMA", "CONFIG", "MODE", "DELETE_SUBJECT", "CLEAR_SUBJECT", "NOOP")


def schema_key(entry: Json) -> Json:
    """Return the key of a version."""
    subject, version = entry["subject"], entry["version"]
    return {"keytype": "SCHEMA", "subject": subject, "version": version, "magic": 1}


def subject_key(kind: str, subject: str | None) -> Json:
    """Return the key of another record. The subject None means the whole registry."""
    return {"keytype": kind, "subject": subject, "magic": 0}


def identity_of(key: Json) -> tuple[str, str, str]:
    """Return what a key means, however it is spelt."""
    subject = str(key.get("subject") or "").removeprefix(DEFAULT_CONTEXT)
    return str(key["keytype"]), subject, str(key.get("version"))


def guid_of(entry: Json) -> str:
    """Return a hash of all that belongs to the id of a schema."""
    parts = [entry.get(name) or None for name in ("schema", "references", "metadata", "ruleSet")]
    text = json.dumps([type_of(entry), *parts], sort_keys=True)
    return str(uuid.UUID(bytes=hashlib.sha256(text.encode()).digest()[:16]))


def has_context(subject: str) -> bool:
    """Return whether a subject is in one of Confluent's contexts, other than the default one."""
    return subject.removeprefix(DEFAULT_CONTEXT).startswith(":.")


def _check_version(version: int, value: Json) -> None:
    """Raise TypeError or ValueError unless a stored version can be served as it was meant."""
    if (type(value["id"]), type(value["schema"])) != (int, str):
        raise TypeError("id or schema has the wrong type")
    if not 0 < version <= MAX_NUMBER or not 0 <= value["id"] <= MAX_NUMBER:
        raise ValueError(f"the version {version} or the id {value['id']} is out of range")
    if type_of(value) not in TYPES:
        raise ValueError(f"the schemaType {type_of(value)!r} is not supported")
    if not all(isinstance(value.get(name), dict | None) for name in ("metadata", "ruleSet")):
        raise TypeError("metadata or ruleSet is not an object")
    for reference in value.get("references") or ():
        types = [type(reference[name]) for name in ("name", "subject", "version")]
        if types != [str, str, int]:
            raise TypeError("a reference has the wrong type")


class State:
    """All versions and settings. A version is the value of its record."""

    def __init__(self, compatibility: str = "BACKWARD") -> None:
        """`compatibility` applies until a record sets a level."""
        self._compatibility = compatibility
        self.subjects: dict[str, dict[int, Json]] = {}
        self.uses: dict[int, dict[tuple[str, int], Json]] = {}
        """Id -> the versions with this id."""
        self.ids: dict[str, int] = {}
        """Guid -> id."""
        self.configs: dict[str | None, Json] = {}
        self.modes: dict[str | None, str] = {}
        self.highest_id = 0

    def replay(self, key: Json, value: Json | None) -> None:
        """Apply a record. Raises LookupError, TypeError or ValueError if it must be skipped."""
        kind, subject = key["keytype"], key.get("subject")
        if kind not in _KINDS:
            raise ValueError(f"records of the type {kind!r} are not supported")

        # Data may refer to the id of a skipped schema, so no new schema must get it.
        if kind == "SCHEMA" and value is not None and type(value["id"]) is int:
            self.highest_id = max(self.highest_id, min(value["id"], MAX_NUMBER))

        if subject is not None:
            if has_context(str(subject)):
                raise ValueError(f"{subject!r} is in a context, which has ids of its own")
            subject = str(subject).removeprefix(DEFAULT_CONTEXT) or None

        if kind == "SCHEMA":
            if subject is None:
                raise ValueError("the schema has no subject")
            self._put(subject, int(key["version"]), value)
        elif value is None:
            if kind in ("CONFIG", "MODE"):
                (self.configs if kind == "CONFIG" else self.modes).pop(subject, None)
        elif kind == "CONFIG":
            given = dict(value).items()
            if value.get("compatibilityLevel") not in (None, *LEVELS):
                raise ValueError(f"the level {value['compatibilityLevel']!r} is not supported")
            self.configs[subject] = {n: v for n, v in given if v is not None and n != "subject"}
        elif kind == "MODE":
            self.modes[subject] = str(value["mode"])
        elif kind == "DELETE_SUBJECT":
            for each in self.versions(subject or ""):
                each["deleted"] = each["version"] <= value["version"]
        elif kind == "CLEAR_SUBJECT":
            for each in list(self.entries(deleted=True)):
                if each["deleted"] and subject in (None, each["subject"]):
                    self._put(each["subject"], each["version"], None)
        elif kind == "NOOP" and subject == HIGHEST_ID:
            self.highest_id = max(self.highest_id, int(value["id"]))

    def _put(self, subject: str, version: int, value: Json | None) -> None:
        if value is not None:
            _check_version(version, value)
        if old := self.subjects.get(subject, {}).pop(version, None):
            others, guid = self.uses[old["id"]], guid_of(old)
            del others[subject, version]
            if self.ids.get(guid) == old["id"] and guid not in map(guid_of, others.values()):
                del self.ids[guid]
            if not others:
                del self.uses[old["id"]]
            if not self.subjects[subject]:
                del self.subjects[subject]
        if value is not None:
            entry = {"deleted": False, **value, "subject": subject, "version": version}
            self.subjects.setdefault(subject, {})[version] = entry
            self.uses.setdefault(entry["id"], {})[subject, version] = entry
            self.ids[guid_of(entry)] = entry["id"]

    def skip_lost_ids(self, losses_count: int) -> None:
        """Continue above the ids of records that the topic has lost, since data may have them."""
        steps_count = max(self.highest_id // _IDS_PER_LOSS + 1, losses_count)
        self.highest_id = min(steps_count * _IDS_PER_LOSS, MAX_NUMBER)

    def highest_id_record(self) -> Record:
        """Return the record that must accompany the removal or replacement of a version."""
        return subject_key("NOOP", HIGHEST_ID), {"id": self.highest_id}

    def versions(self, subject: str, *, deleted: bool = False) -> list[Json]:
        """Return the versions of a subject, the oldest first; `deleted` adds soft-deleted ones."""
        found = sorted(self.subjects.get(subject, {}).items())
        return [each for _, each in found if deleted or not each["deleted"]]

    def entries(self, *, deleted: bool = False) -> Iterator[Json]:
        """Yield the versions of all subjects."""
        for subject in sorted(self.subjects):
            yield from self.versions(subject, deleted=deleted)

    def existing(self, subject: str, *, deleted: bool = False) -> list[Json]:
        """Like `versions`, but raises RegistryError if there is none."""
        if found := self.versions(subject, deleted=deleted):
            return found
        raise RegistryError(Code.SUBJECT_NOT_FOUND, f"Subject '{subject}' not found.")

    def version(self, subject: str, number: int, *, deleted: bool = False) -> Json:
        """Return one version; -1 means the latest. Raises RegistryError."""
        for each in reversed(self.existing(subject, deleted=deleted)):
            if number in (-1, each["version"]):
                return each
        raise RegistryError(Code.VERSION_NOT_FOUND, f"Version {number} not found.")

    def with_id(self, schema_id: int | str) -> list[Json]:
        """Return the versions with an id or guid, also soft-deleted ones. Raises RegistryError."""
        number = self.ids.get(schema_id) if isinstance(schema_id, str) else schema_id
        if number is None or number not in self.uses:
            raise RegistryError(Code.SCHEMA_NOT_FOUND, f"Schema {schema_id} not found")
        return list(self.uses[number].values())

    def referrers(self, targets: list[Json], *, deleted: bool = False) -> list[Json]:
        """Return the other versions that refer to one of `targets`."""
        wanted = {(each["subject"], each["version"]) for each in targets}
        return [
            each
            for each in self.entries(deleted=deleted)
            if any((r["subject"], r["version"]) in wanted for r in each.get("references") or ())
            and (each["subject"], each["version"]) not in wanted
        ]

    def config(self, subject: str | None) -> Json:
        """Return the settings that apply to a subject."""
        own = self.configs.get(subject, {})
        return {"compatibilityLevel": self._compatibility, **self.configs.get(None, {}), **own}

    def mode(self, subject: str | None) -> str:
        """Return the mode that applies to a subject."""
        general = self.modes.get(None, "READWRITE")
        return general if general == "READONLY_OVERRIDE" else self.modes.get(subject, general)
