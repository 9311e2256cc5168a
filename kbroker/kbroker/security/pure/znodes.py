"""Paths and data of the znodes with ACLs, credentials and quotas, in Kafka's layout.

Decoding raises ValueError, whose text never contains the data.

Source: Kafka 3.9 `ZkData`, `ScramCredentialUtils`, `Sanitizer`.
"""

import json
import re
from base64 import b64decode, b64encode
from collections.abc import Iterable, Mapping
from enum import IntEnum
from typing import Final
from urllib.parse import quote, unquote

from duolog_protocol.broker.acl_types import AclOperation, AclPermissionType, AclResourceType
from duolog_protocol.broker.security_messages import AclEntry

from .acls import LITERAL, PREFIXED, Pattern
from .quotas import CLIENT, IP, KEYS, USER, Entity
from .users import HASHES, MAX_ITERATIONS, MIN_ITERATIONS, Credential

ACL_ROOTS: Final[dict[int, str]] = {LITERAL: "/kafka-acl", PREFIXED: "/kafka-acl-extended/prefixed"}
_FOLDERS: Final = {USER: "users", CLIENT: "clients", IP: "ips"}
ENTITY_ROOTS: Final = tuple(f"/config/{each}" for each in _FOLDERS.values())
_DEFAULT: Final = "<default>"


def kafka_name(code: IntEnum) -> str:
    """Return Kafka's spelling of a code, such as TransactionalId."""
    return code.name.title().replace("_", "")


_PATTERN_PARENTS: Final = {
    f"{root}/{kafka_name(kind)}": (int(kind), int(pattern_type))
    for pattern_type, root in ACL_ROOTS.items()
    for kind in AclResourceType
}
_OPERATIONS: Final = {kafka_name(each).lower(): int(each) for each in list(AclOperation)[1:]}
_PERMISSIONS: Final = {each.name.lower(): int(each) for each in list(AclPermissionType)[1:]}


def _escape(name: str, safe: str = "") -> str:
    return name.replace(".", "%2E") if name in (".", "..") else quote(name, safe)


def pattern_path(pattern: Pattern) -> str:
    """Return the path of the ACLs of a pattern."""
    kind, name, pattern_type = pattern
    escaped = _escape(name, " !\"#$&'()*+,:;<=>?@[\\]^`{|}")
    return f"{ACL_ROOTS[pattern_type]}/{kafka_name(AclResourceType(kind))}/{escaped}"


def pattern_at(path: str) -> Pattern | None:
    """Return the pattern whose ACLs a znode has; None for other znodes."""
    parent, _, name = path.rpartition("/")
    found = _PATTERN_PARENTS.get(parent)
    return None if found is None else (found[0], unquote(name), found[1])


def encode_acls(entries: Iterable[AclEntry]) -> bytes:
    """Encode the ACLs of a pattern; empty if there are none."""
    acls = [
        {
            "principal": each.principal,
            "permissionType": kafka_name(AclPermissionType(each.permission_type)),
            "operation": kafka_name(AclOperation(each.operation)),
            "host": each.host,
        }
        for each in entries
    ]
    return _encode("acls", acls)


def decode_acls(data: bytes) -> list[AclEntry]:
    """Decode the ACLs of a pattern."""
    try:
        return [
            AclEntry(
                str(each["principal"]),
                str(each["host"]),
                _OPERATIONS[each["operation"].lower()],
                _PERMISSIONS[each["permissionType"].lower()],
            )
            for each in (json.loads(data)["acls"] if data else ())
        ]
    except ValueError, LookupError, TypeError, AttributeError, RecursionError:
        raise ValueError("the znode does not contain a valid list of ACLs") from None


def entity_path(entity: Entity) -> str:
    """Return the path of the quotas of an entity. That of a user also has the credentials."""
    parts = [f"/{_FOLDERS[kind]}/{_DEFAULT if x is None else _escape(x)}" for kind, x in entity]
    return "/config" + "".join(parts)


def entity_at(path: str) -> Entity | None:
    """Return the entity whose settings a znode has; None for other znodes."""
    match [None if each == _DEFAULT else unquote(each) for each in path.split("/")[1:]]:
        case ["config", "users", user]:
            return ((USER, user),)
        case ["config", "users", user, "clients", client_id]:
            return ((USER, user), (CLIENT, client_id))
        case ["config", "clients", client_id]:
            return ((CLIENT, client_id),)
        case ["config", "ips", address]:
            return ((IP, address),)
    return None


def encode_settings(settings: Mapping[str, str]) -> bytes:
    """Encode the settings of an entity; empty if there are none."""
    return _encode("config", settings)


def decode_settings(data: bytes) -> dict[str, str]:
    """Decode the settings of an entity."""
    try:
        return {key: str(x) for key, x in json.loads(data)["config"].items()} if data else {}
    except ValueError, LookupError, TypeError, AttributeError, RecursionError:
        raise ValueError("the znode does not contain valid settings") from None


def quotas_in(settings: Mapping[str, str]) -> dict[str, float]:
    """Return the quotas among the settings of an entity."""
    found = {key: float(text) for key, text in settings.items() if key in KEYS}
    if not all(0 < each < float("inf") for each in found.values()):
        raise ValueError("quota values must be greater than 0")
    return found


def credential_text(credential: Credential) -> str:
    """Return a credential as the value of a setting, whose name is the mechanism."""
    salt, stored, server = (b64encode(each).decode() for each in credential[:3])
    return f"salt={salt},stored_key={stored},server_key={server},iterations={credential.iterations}"


def credentials_in(settings: Mapping[str, str]) -> dict[str, Credential]:
    """Return the credentials among the settings of a user, by mechanism."""
    found: dict[str, Credential] = {}
    form = r"salt=([^,]*),stored_key=([^,]+),server_key=([^,]+),iterations=(\d+)"
    for mechanism in sorted(HASHES.keys() & settings.keys()):
        parts = re.fullmatch(form, settings[mechanism])
        if parts is None or not MIN_ITERATIONS <= int(parts[4]) <= MAX_ITERATIONS:
            raise ValueError(f"the stored {mechanism} credential is invalid")
        salt, stored_key, server_key = map(b64decode, parts.groups()[:3])
        found[mechanism] = Credential(salt, stored_key, server_key, int(parts[4]))
    return found


def revocation_key(mechanism: str) -> str:
    """Return the name of the setting that ends a user's password from Kafka's settings."""
    return f"revoked.{mechanism}"


def _encode(name: str, value: object) -> bytes:
    return json.dumps({"version": 1, name: value}, separators=(",", ":")).encode() if value else b""
