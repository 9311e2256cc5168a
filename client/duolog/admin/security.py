"""The operations of `Admin` on users, ACLs and quotas.

Reads and changes go to the controller, so that a client reads its own changes. The other brokers
apply a change a few milliseconds later.
"""

import os
from collections.abc import Iterable, Mapping
from enum import IntEnum
from typing import Any, Final, Protocol

from duolog_protocol.broker import acl_types as kinds
from duolog_protocol.broker import security_messages as sm
from duolog_protocol.error_codes import KafkaErrorCode
from duolog_protocol.errors import ConfigError, Error, broker_error

from ..access_values import DEFAULT_ENTITY, AclBinding, AclFilter, QuotaEntity
from ..arguments import Names, entries, flag, names, one_name, plain, several
from ..brokers.outcomes import Outcomes
from .calls import Caller

ACLS_PER_REQUEST: Final = 100
_ENTITY_TYPES: Final = ("user", "client-id", "ip")
"""Kafka's names of the fields of `QuotaEntity`."""
_SCRAM_CODES: Final = {name: code for code, name in sm.SCRAM_MECHANISMS.items()}


async def set_password(
    self: Caller,
    user: str,
    password: str,
    *,
    mechanisms: Names = tuple(_SCRAM_CODES),
    iterations: int = 4096,
    timeout: float | None = None,
) -> None:
    """Create a user or change its password. The brokers get only a salted hash.

    Open connections of the user continue until their next login.
    """
    from duolog_runtime.security.sasl_client import ITERATIONS, salted_password

    if not (password and isinstance(password, str)):
        raise ConfigError("password", password and "***", "must be a text that is not empty")
    if (iterations := plain(iterations)) not in ITERATIONS:
        rule = f"must be from {ITERATIONS[0]} to {ITERATIONS[-1]}"
        raise ConfigError("iterations", iterations, rule)
    chosen = [each.upper() for each in names("mechanisms", mechanisms)]
    if not chosen or set(chosen) - _SCRAM_CODES.keys():
        raise ConfigError("mechanisms", mechanisms, f"must be {' or '.join(_SCRAM_CODES)}")
    requests = []
    for name in chosen:  # a request can name a user only once
        salt = os.urandom(24)
        salted = await salted_password(name, password, salt, iterations)
        new = sm.CredentialUpsertion(
            one_name("user", user), _SCRAM_CODES[name], iterations, salt, salted
        )
        requests.append(sm.AlterUserScramCredentialsRequest((), (new,)))
    await _alter_user(self, requests, timeout)


async def delete_user(self: Caller, user: str, *, timeout: float | None = None) -> None:
    """Delete the credentials of a user, but not its ACLs. Raises BrokerError if it has none."""
    stored = (await describe_users(self, timeout=timeout)).get(user)
    if not stored:
        text = f"user {user!r} does not exist, or only in the brokers' sasl_users_file"
        raise broker_error(KafkaErrorCode.RESOURCE_NOT_FOUND, text)
    deletions = [sm.CredentialDeletion(user, _SCRAM_CODES[name]) for name in stored]
    requests = [sm.AlterUserScramCredentialsRequest((old,), ()) for old in deletions]
    await _alter_user(self, requests, timeout)


async def describe_users(
    self: Caller, *, broker_id: int | None = None, timeout: float | None = None
) -> dict[str, dict[str, int]]:
    """Return user -> mechanism -> iterations, without the users of `sasl_users_file`."""
    # None also means all users, but Apache Kafka then gives no response if an ACL denies the call.
    request = sm.DescribeUserScramCredentialsRequest(())
    response = await self._calls.query(
        sm.DESCRIBE_USER_SCRAM_CREDENTIALS, request, timeout, broker_id
    )
    _check(response, *response.results)
    return {
        each.user: {sm.SCRAM_MECHANISMS[code]: count for code, count in each.credentials}
        for each in sorted(response.results)
    }


async def create_acls(
    self: Caller, acls: AclBinding | Iterable[AclBinding], *, timeout: float | None = None
) -> None:
    """Create ACLs; existing ones are no error. Raises ConfigError, SecurityDisabledError."""
    given = several("acls", acls, AclBinding)
    wanted = [sm.AclBinding(*_encoded(each)) for each in given]
    with Outcomes(is_write=True) as outcomes:
        for start in range(0, len(wanted), ACLS_PER_REQUEST):
            request = sm.CreateAclsRequest(tuple(wanted[start : start + ACLS_PER_REQUEST]))
            response = await self._calls.query(sm.CREATE_ACLS, request, timeout)
            for acl, result in zip(given[start:], response.results, strict=False):
                outcomes.add(repr(acl), result.error_code, result.error_message)


async def describe_acls(
    self: Caller,
    acl_filter: AclFilter | None = None,
    *,
    broker_id: int | None = None,
    timeout: float | None = None,
) -> list[AclBinding]:
    """Return the selected ACLs, by default all, sorted. Raises SecurityDisabledError."""
    request = sm.AclFilter(*_encoded(acl_filter or AclFilter()))
    response = await self._calls.query(sm.DESCRIBE_ACLS, request, timeout, broker_id)
    _check(response)
    return sorted(_decoded(each, entry) for each in response.resources for entry in each.acls)


async def delete_acls(
    self: Caller,
    acl_filters: AclFilter | AclBinding | Iterable[AclFilter | AclBinding],
    *,
    timeout: float | None = None,
) -> list[AclBinding]:
    """Delete the given or selected ACLs, and return them. Raises SecurityDisabledError."""
    given: tuple[Any, ...] = several("acl_filters", acl_filters, AclFilter, AclBinding)
    wanted = [sm.AclFilter(*_encoded(each)) for each in given]
    deleted: set[AclBinding] = set()
    with Outcomes(is_write=True) as outcomes:
        for start in range(0, len(wanted), ACLS_PER_REQUEST):
            request = sm.DeleteAclsRequest(tuple(wanted[start : start + ACLS_PER_REQUEST]))
            response = await self._calls.query(sm.DELETE_ACLS, request, timeout)
            for acl_filter, result in zip(given[start:], response.results, strict=False):
                for verdict in [result] if result.error_code else result.matching_acls:
                    outcomes.add(repr(acl_filter), verdict.error_code, verdict.error_message)
                deleted.update(_decoded(each, each) for each in result.matching_acls)
    return sorted(deleted)


async def alter_client_quotas(
    self: Caller,
    entity: QuotaEntity,
    quotas: Mapping[str, float | None],
    *,
    validate_only: bool = False,
    timeout: float | None = None,
) -> None:
    """Set quotas, such as `{"producer_byte_rate": 1e6}`; the value None removes a quota."""
    if not isinstance(entity, QuotaEntity):
        raise TypeError(f"entity must be QuotaEntity, got {type(entity).__name__} {entity!r}")
    parts = tuple(
        sm.QuotaEntityPart(kind, None if name == DEFAULT_ENTITY else name)
        for kind, name in zip(_ENTITY_TYPES, entity, strict=True)
        if name is not None
    )
    changes = tuple(
        sm.QuotaChange(key, float(value or 0), value is None)
        for key, value in entries("quotas", quotas)
    )
    validate_only = flag("validate_only", validate_only)
    request = sm.AlterClientQuotasRequest((sm.QuotaAlteration(parts, changes),), validate_only)
    _check(*(await self._calls.query(sm.ALTER_CLIENT_QUOTAS, request, timeout)).entries)


async def describe_client_quotas(
    self: Caller, *, timeout: float | None = None
) -> dict[QuotaEntity, dict[str, float]]:
    """Return all quotas."""
    request = sm.DescribeClientQuotasRequest((), False)
    response = await self._calls.query(sm.DESCRIBE_CLIENT_QUOTAS, request, timeout)
    _check(response)
    found: dict[QuotaEntity, dict[str, float]] = {}
    for entity, values in response.entries or ():
        parts = {kind: DEFAULT_ENTITY if name is None else name for kind, name in entity}
        found[QuotaEntity(*map(parts.get, _ENTITY_TYPES))] = dict(values)
    return found


async def _alter_user(
    self: Caller, requests: list[sm.AlterUserScramCredentialsRequest], timeout: float | None
) -> None:
    for done_count, request in enumerate(requests):
        try:
            response = await self._calls.query(sm.ALTER_USER_SCRAM_CREDENTIALS, request, timeout)
            _check(*response.results)
        except Error as error:
            if done_count:  # the credential for another mechanism has changed already
                error.definite = False
            raise


class _Verdict(Protocol):
    @property
    def error_code(self) -> int: ...
    @property
    def error_message(self) -> str | None: ...


def _check(*results: _Verdict) -> None:
    for each in results:
        if each.error_code:
            raise broker_error(each.error_code, each.error_message or "")


def _code(field: str, name: str | None, kind: type[IntEnum]) -> int:
    plain = "ANY" if name is None else str(name).upper().replace("_", "").replace("-", "")
    for each in kind:
        if each.name.replace("_", "") == plain:
            return int(each)
    known = ", ".join(each.name for each in kind if each.name != "ANY")
    raise ConfigError(field, name, f"must be one of {known}")


def _encoded(acl: AclBinding | AclFilter) -> tuple[Any, ...]:
    """Return the fields of an ACL or a filter as the protocol has them."""
    resource_type = _code("resource_type", acl.resource_type, kinds.AclResourceType)
    name, principal = acl.resource_name, acl.principal
    if name == "" and resource_type == kinds.AclResourceType.CLUSTER:
        name = kinds.CLUSTER_NAME
    return (
        resource_type,
        name,
        _code("pattern_type", acl.pattern_type, kinds.AclPatternType),
        principal if principal is None or ":" in principal else f"User:{principal}",
        acl.host,
        _code("operation", acl.operation, kinds.AclOperation),
        _code("permission", acl.permission, kinds.AclPermissionType),
    )


def _decoded(
    resource: sm.ResourceAcls | sm.DeletedAcl, entry: sm.AclEntry | sm.DeletedAcl
) -> AclBinding:
    return AclBinding(
        entry.principal,
        kinds.AclOperation(entry.operation).name,
        kinds.AclResourceType(resource.resource_type).name,
        resource.resource_name,
        kinds.AclPatternType(resource.pattern_type).name,
        kinds.AclPermissionType(entry.permission_type).name,
        entry.host,
    )
