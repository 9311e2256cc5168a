"""Works out the result of the REST requests for which the registry must parse schemas.

These requests look up a schema, check its compatibility, or register it.
"""

import contextlib
from typing import Any, Final

from .changes import check_settings, check_writable
from .errors import Code, RegistryError
from .schemas import MAX_REFERENCES, MAX_SCHEMA_BYTES, TYPES, Json, Schema, resolve, type_of
from .state import MAX_NUMBER, Record, State, guid_of, schema_key
from .worker import Worker

_CONTRACT: Final = ("metadata", "ruleSet")
_PIN: Final = "confluent:version"
"""A property that repeats the number of its version, so that programs can select that one."""
_CACHED_DIGESTS: Final = 100_000


async def schema_of(state: State, entry: Json) -> Schema:
    """Return a version with its references. Raises RegistryError."""

    async def version_of(subject: str, number: int) -> Json:
        return state.version(subject, number, deleted=True)

    return await resolve(entry, version_of)


class Registrar:
    """Compares new schemas with stored ones. All methods raise RegistryError."""

    def __init__(self, worker: Worker) -> None:
        self._worker = worker
        self._digests: dict[tuple[Schema, bool], bytes | None] = {}

    async def candidate(self, state: State, body: Json, normalize: bool) -> Json:
        """Check the schema of a request, and return it in the stored form.

        An empty `metadata` or `ruleSet` stays, because only an absent one is inherited.
        """
        text, kind = body.get("schema"), type_of(body)
        if not isinstance(text, str) or not text.strip():
            raise _invalid("the field `schema` must be a non-empty string")
        if (size := len(text.encode(errors="replace"))) > MAX_SCHEMA_BYTES:
            problem = f"The schema is {size} bytes; the maximum is {MAX_SCHEMA_BYTES}"
            raise RegistryError(Code.TOO_LARGE, problem)
        if kind not in TYPES:
            raise _invalid(f"the schemaType {kind!r} is not one of {', '.join(TYPES)}")
        entry: Json = {} if kind == "AVRO" else {"schemaType": kind}
        if references := _references(state, body.get("references") or []):
            entry["references"] = sorted(references, key=lambda each: normalize and each["name"])
        for name in _CONTRACT:
            if not isinstance(body.get(name), dict | None):
                raise _invalid(f"`{name}` must be an object")
            if body.get(name) is not None:
                entry[name] = _parts(body[name])
        schema = await schema_of(state, {**entry, "schema": text})
        return {**entry, "schema": await self._worker.call("text", schema, normalize)}

    async def find(
        self, state: State, versions: list[Json], entry: Json, normalize: bool
    ) -> Json | None:
        """Return the latest of `versions` that has the schema of a candidate.

        One with exactly the candidate's metadata and rules comes first. If none has the same
        references, an Avro schema without references also finds a version whose inlined text it is.
        """
        digest = await self._worker.call("digest", await schema_of(state, entry), normalize)
        alike = [each for each in reversed(versions) if type_of(each) == type_of(entry)]
        alike.sort(key=lambda each: _contract(each) != _contract(entry))
        ordered = [each for each in alike if _targets(each) == _targets(entry)]
        if type_of(entry) == "AVRO" and not _targets(entry):
            ordered += filter(_targets, alike)
        for each in ordered:
            if _fits(entry, each) and digest == await self._stored_digest(state, each, normalize):
                return each
        return None

    async def check_unambiguous(self, state: State, uses: list[Json]) -> None:
        """Refuse an id to which stored records, such as merged copies, give different schemas."""
        first, *others = {guid_of(each): each for each in uses}.values()
        for other in others:
            digests = [await self._stored_digest(state, each, True) for each in (first, other)]
            is_same_text = await schema_of(state, first) == await schema_of(state, other)
            if not is_same_text and (None in digests or digests[0] != digests[1]):
                names = [f"version {x['version']} of '{x['subject']}'" for x in (first, other)]
                raise RegistryError(
                    Code.STORE_FAILED,
                    f"The id {first['id']} is stored with different schemas, as "
                    f"{' and '.join(names)}; delete the wrong one permanently",
                )

    async def check_new(self, state: State, subject: str, entry: Json) -> None:
        """Refuse the mistakes that only stored and imported schemas may have."""
        if state.config(subject).get("validateNewSchemas", True):
            violations = await self._worker.call("violations", await schema_of(state, entry))
            if violations and not await self.find(
                state, state.versions(subject), _bare(entry), False
            ):
                remedy = 'correct it, or set "validateNewSchemas": false with PUT /config'
                raise _invalid(f"{'; '.join(violations)}; {remedy}")

    async def _stored_digest(self, state: State, entry: Json, normalize: bool) -> bytes | None:
        with contextlib.suppress(RegistryError):  # another registry may have been more lenient
            key = (await schema_of(state, entry), normalize)
            if key not in self._digests:
                digest = await self._worker.call("digest", *key)
                if len(self._digests) >= _CACHED_DIGESTS:
                    self._digests.clear()
                self._digests[key] = digest
            return self._digests[key]
        return None

    async def problems(
        self, state: State, subject: str, versions: list[Json], entry: Json
    ) -> list[str]:
        """Return the reasons for which a candidate may not follow `versions`."""
        config = state.config(subject)
        direction, _, transitive = config["compatibilityLevel"].partition("_")
        if direction == "NONE":
            return []
        if group := config.get("compatibilityGroup"):
            versions = [v for v in versions if property_of(v, group) == property_of(entry, group)]
        new = await schema_of(state, entry)
        for each in reversed(versions if transitive else versions[-1:]):
            old, name = await schema_of(state, each), f"version {each['version']}"
            if old.type != new.type:
                return [f"The new schema has the type {new.type}, but {name} has {old.type}"]
            found = []
            if direction != "FORWARD":
                reasons = await self._worker.call("problems_reading", new, old)
                found += [f"The new schema cannot read data of {name}: {r}" for r in reasons]
            if direction != "BACKWARD":
                reasons = await self._worker.call("problems_reading", old, new)
                found += [f"Readers of {name} cannot read the new data: {r}" for r in reasons]
            if found:
                return found
        return []

    async def register(
        self, state: State, subject: str, body: Json, normalize: bool
    ) -> tuple[list[Record], Json]:
        """Return the records of a new version, if one is needed, and that version."""
        schema_id, version = _number(body, "id"), _number(body, "version")
        live, stored = state.versions(subject), state.versions(subject, deleted=True)
        inherited = {n: v[n] for v in live[-1:] for n in _CONTRACT if v.get(n)}
        if live and not body.get("schema") and any(body.get(n) is not None for n in _CONTRACT):
            body = body | {n: live[-1].get(n) for n in ("schema", "schemaType", "references")}

        # An import keeps the text that its id has elsewhere.
        is_import = state.mode(subject) == "IMPORT"
        normalize = normalize and not is_import
        entry = await self.candidate(state, body, normalize)

        # The version -1 asks for this schema to be the latest, even if an older version has it.
        must_be_latest = body.get("version") == -1 and not is_import
        known = live[-1:] if must_be_latest else [x for x in live if version in (0, x["version"])]
        same = await self.find(state, known, entry, normalize)
        is_removing = any(entry.get(n) == {} and _unpinned(inherited)[n] for n in inherited)
        if same and is_removing and not schema_id:
            # An older version without rules does not take them from the latest one.
            same = None if await self.find(state, live[-1:], _bare(entry), normalize) else same
        if same and schema_id in (0, same["id"]):
            return [], same

        check_writable(state, subject)
        if is_import != bool(schema_id):
            rule = (
                "in import mode: an id is required"
                if is_import
                else "not in import mode: omit the id"
            )
            raise RegistryError(Code.NOT_PERMITTED, f"Subject {subject} is {rule}")
        following = stored[-1]["version"] + 1 if stored else 1
        if is_import:
            await self._check_import(state, entry, schema_id, version, live)
        else:
            if version not in (0, following):
                raise _invalid(f"the next version must be {following}, not {version}")
            check_settings(state, subject)
            await self.check_new(state, subject, entry)
            entry = inherited | entry
            if version or must_be_latest or property_of(entry, _PIN) is not None:
                entry = _pinned(entry, following)
            if problems := await self.problems(state, subject, live, entry):
                level = state.config(subject)["compatibilityLevel"]
                raise RegistryError(
                    Code.INCOMPATIBLE,
                    "Schema being registered is incompatible with an earlier schema for subject "
                    f'"{subject}" ({level}). {". ".join(problems)}',
                )
            schema_id = state.ids.get(guid_of(entry), state.highest_id + 1)
            if max(schema_id, following) > MAX_NUMBER:
                raise RegistryError(
                    Code.NOT_PERMITTED, f"Ids and versions cannot exceed {MAX_NUMBER}"
                )
        place = {"subject": subject, "version": version or following, "id": schema_id}
        entry = {**place, **{n: v for n, v in entry.items() if v}, "deleted": False}
        is_replacing = any(each["version"] == version for each in stored)
        kept = [state.highest_id_record()] if is_replacing else []
        return [*kept, (schema_key(entry), entry)], entry

    async def _check_import(
        self, state: State, entry: Json, schema_id: int, version: int, live: list[Json]
    ) -> None:
        owners = list(state.uses.get(schema_id, {}).values())
        same_parts = (_targets(entry), _contract(entry))
        alike = [each for each in owners if (_targets(each), _contract(each)) == same_parts]
        if owners and not await self.find(state, alike, entry, False):
            raise RegistryError(Code.NOT_PERMITTED, f"Id {schema_id} belongs to another schema")
        if any(each["version"] == version and each["id"] != schema_id for each in live):
            raise RegistryError(
                Code.NOT_PERMITTED, f"Version {version} already exists with another id"
            )


def _references(state: State, given: Any) -> list[Json]:
    if not isinstance(given, list) or len(given) > MAX_REFERENCES:
        raise _invalid(f"`references` must be a list of at most {MAX_REFERENCES} objects")
    found = []
    for each in given:
        match each:
            case {"name": str(name), "subject": str(subject), "version": int(number)}:
                try:
                    version = state.version(subject, number)["version"]
                except RegistryError as error:
                    raise _invalid(f"reference {name!r}: {error}") from error
                found.append({"name": name, "subject": subject, "version": version})
            case _:
                raise _invalid("each reference needs a name, a subject and a version")
    return found


def _parts(contract: Json | None) -> Json:
    """Return a `metadata` or `ruleSet` without its empty members."""
    return {key: value for key, value in (contract or {}).items() if value}


def _contract(entry: Json) -> Json:
    return {name: _parts(entry.get(name)) for name in _CONTRACT}


def _unpinned(entry: Json) -> Json:
    """Like `_contract`, without the property that repeats the version."""
    contract = _contract(entry)
    if property_of(entry, _PIN) is not None:
        properties = {k: v for k, v in entry["metadata"]["properties"].items() if k != _PIN}
        contract["metadata"] = _parts(entry["metadata"] | {"properties": properties})
    return contract


def _pinned(entry: Json, version: int) -> Json:
    metadata = entry.get("metadata") or {}
    properties = metadata.get("properties") or {}
    if not isinstance(properties, dict):
        raise _invalid("`metadata.properties` must be an object")
    return entry | {"metadata": metadata | {"properties": properties | {_PIN: str(version)}}}


def _fits(entry: Json, stored: Json) -> bool:
    """Return whether a version has the metadata and rules of a candidate, where that has any."""
    pin = property_of(entry, _PIN)
    if pin is not None and str(pin) != str(property_of(stored, _PIN) or stored["version"]):
        return False
    wanted, found = _unpinned(entry), _unpinned(stored)
    return all(wanted[name] == found[name] for name in _CONTRACT if name in entry)


def _bare(entry: Json) -> Json:
    return {name: value for name, value in entry.items() if name not in _CONTRACT}


def _targets(entry: Json) -> set[tuple[str, str, int]]:
    return {(r["name"], r["subject"], r["version"]) for r in entry.get("references") or ()}


def property_of(entry: Json, name: str) -> object:
    """Return a property of the metadata of a version, or None."""
    properties = (entry.get("metadata") or {}).get("properties")
    return properties.get(name) if isinstance(properties, dict) else None


def _number(body: Json, name: str) -> int:
    """Return an id or a version; 0 if the request leaves it to the registry."""
    value = body.get(name) or 0
    if type(value) is not int or value > MAX_NUMBER:
        raise _invalid(f"`{name}` must be an integer up to {MAX_NUMBER}")
    return max(value, 0)


def _invalid(reason: str) -> RegistryError:
    return RegistryError(Code.INVALID_SCHEMA, f"Invalid schema: {reason}")
