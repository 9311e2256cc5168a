"""Works out the effect of REST requests that delete schemas, or change settings or modes.

Each function returns the records to append to the registry's topic `_schemas`, and the HTTP
response. A function changes no state itself. It raises RegistryError to refuse the request.
"""

from typing import Final

from .errors import Code, RegistryError
from .schemas import Json
from .state import LEVELS, Record, State, schema_key, subject_key

MODES: Final = ("READWRITE", "READONLY", "READONLY_OVERRIDE", "IMPORT")
_SETTINGS: Final = {
    "compatibility": str,
    "normalize": bool,
    "alias": str,
    "compatibilityGroup": str,
    "validateNewSchemas": bool,
}
_UNSUPPORTED_FOR_NEW_VERSIONS: Final = (
    "defaultMetadata",
    "overrideMetadata",
    "defaultRuleSet",
    "overrideRuleSet",
    "validateFields",
)


def check_writable(state: State, subject: str | None) -> None:
    """Refuse a change in a read-only mode, and in one that only Confluent's registry has."""
    name = "The registry" if subject is None else f"Subject {subject}"
    mode = state.mode(subject)
    if mode not in MODES:
        text = f"{name} is in the unsupported mode {mode}; set another one with PUT /mode"
        raise RegistryError(Code.NOT_PERMITTED, text)
    if mode.startswith("READONLY"):
        raise RegistryError(Code.NOT_PERMITTED, f"{name} is in read-only mode")


def check_settings(state: State, subject: str) -> None:
    """Refuse a new version that a copied setting would change or check, such as by a rule."""
    config = state.config(subject)
    for name in filter(config.get, _UNSUPPORTED_FOR_NEW_VERSIONS):
        text = (
            f"The stored setting {name!r} applies to subject {subject}, but is not supported; "
            f'to register without it, remove it with PUT /config and {{"{name}": null}}'
        )
        raise RegistryError(Code.NOT_PERMITTED, text)


def delete_subject(state: State, subject: str, permanent: bool) -> tuple[list[Record], list[int]]:
    """Delete all versions of a subject."""
    stored, live = state.existing(subject, deleted=True), state.versions(subject)
    if permanent and live:
        text = f"Subject '{subject}' must be soft deleted before it is deleted permanently"
        raise RegistryError(Code.SUBJECT_NOT_SOFT_DELETED, text)
    if not permanent and not live:
        text = f"Subject '{subject}' was soft deleted; use permanent=true to delete it permanently"
        raise RegistryError(Code.SUBJECT_SOFT_DELETED, text)
    versions = live or stored
    records = _deletion(state, versions, permanent)
    if not permanent:
        value = {"subject": subject, "version": stored[-1]["version"]}
        records.append((subject_key("DELETE_SUBJECT", subject), value))
    return records, [each["version"] for each in versions]


def delete_version(
    state: State, subject: str, number: int, permanent: bool
) -> tuple[list[Record], int]:
    """Delete one version; -1 means the latest."""
    entry = state.version(subject, number, deleted=permanent or number != -1)
    name = f"Version {entry['version']} of subject '{subject}'"
    if permanent and not entry["deleted"]:
        text = f"{name} must be soft deleted before it is deleted permanently"
        raise RegistryError(Code.VERSION_NOT_SOFT_DELETED, text)
    if entry["deleted"] and not permanent:
        text = f"{name} was soft deleted; use permanent=true to delete it permanently"
        raise RegistryError(Code.VERSION_SOFT_DELETED, text)
    records = _deletion(state, [entry], permanent)
    if not permanent:
        records.append((schema_key(entry), {**entry, "deleted": True}))
    return records, entry["version"]


def _deletion(state: State, versions: list[Json], permanent: bool) -> list[Record]:
    subject = versions[0]["subject"]
    check_writable(state, subject)
    for each in state.referrers(versions, deleted=permanent):
        text = f"Version {each['version']} of '{each['subject']}' refers to '{subject}'"
        raise RegistryError(Code.REFERENCED, f"{text}; delete that version first")
    if not permanent:
        return []

    # A subject keeps its settings until its last version is gone for good.
    records = [state.highest_id_record(), *((schema_key(each), None) for each in versions)]
    if len(versions) == len(state.versions(subject, deleted=True)):
        records += [(subject_key(kind, subject), None) for kind in ("CONFIG", "MODE")]
    return records


def set_config(state: State, subject: str | None, body: Json) -> tuple[list[Record], Json]:
    """Change the given settings, remove those that are null, and keep the others.

    Clients write back all that they have read: `compatibilityLevel`, which Confluent's registry
    ignores too, and unsupported settings that it has stored.
    """
    check_writable(state, subject)
    current = state.config(subject)
    given = {
        name: value
        for name, value in body.items()
        if (value is not None if name in _SETTINGS else value and value != current.get(name))
        and name != "compatibilityLevel"
    }
    for name, value in given.items():
        if type(value) is not _SETTINGS.get(name):
            known = ", ".join(f"{n} ({kind.__name__})" for n, kind in _SETTINGS.items())
            text = f"The setting {name!r} is unsupported or has the wrong type; use {known}"
            raise RegistryError(Code.INVALID_REQUEST, text)

    cleared = {name for name, value in body.items() if value is None} - {"compatibilityLevel"}
    if "compatibility" in cleared:
        cleared.add("compatibilityLevel")
    kept = {n: value for n, value in state.configs.get(subject, {}).items() if n not in cleared}
    stored = {"subject": subject, **kept, **given}
    if "compatibility" in given or not (given or cleared or body.get("compatibilityLevel")):
        level = stored.pop("compatibility", "").upper()
        if level not in LEVELS:
            text = f"Invalid compatibility level {level!r}; use one of {', '.join(LEVELS)}"
            raise RegistryError(Code.INVALID_LEVEL, text)
        stored["compatibilityLevel"] = given["compatibility"] = level
    return [(subject_key("CONFIG", subject), stored)], given


def delete_config(state: State, subject: str | None) -> tuple[list[Record], Json]:
    """Restore the default settings, and return the previous ones."""
    if subject is not None and subject not in state.configs:
        raise RegistryError(Code.SUBJECT_NOT_FOUND, f"Subject '{subject}' not found.")
    check_writable(state, subject)
    return [(subject_key("CONFIG", subject), None)], state.config(subject)


def set_mode(
    state: State, subject: str | None, body: Json, force: bool
) -> tuple[list[Record], Json]:
    """Change the mode."""
    mode = str(body.get("mode")).upper()
    if mode not in MODES:
        text = f"Invalid mode {mode!r}; use one of {', '.join(MODES)}"
        raise RegistryError(Code.INVALID_MODE, text)
    is_used = any(state.entries() if subject is None else state.versions(subject))
    if mode == "IMPORT" != state.mode(subject) and is_used and not force:
        text = "Cannot import into existing subjects; use force=true to override"
        raise RegistryError(Code.NOT_PERMITTED, text)
    return [(subject_key("MODE", subject), {"subject": subject, "mode": mode})], {"mode": mode}


def delete_mode(state: State, subject: str | None) -> tuple[list[Record], Json]:
    """Restore the default mode, and return the previous one."""
    if subject is not None and subject not in state.modes:
        raise RegistryError(Code.SUBJECT_NOT_FOUND, f"Subject '{subject}' not found.")
    return [(subject_key("MODE", subject), None)], {"mode": state.mode(subject)}
