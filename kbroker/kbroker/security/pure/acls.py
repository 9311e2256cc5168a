"""The ACLs of the cluster, and the decisions that follow from them.

Source: Kafka `StandardAuthorizerData`, `Authorizer.authorizeByResourceType`, `AclBindingFilter`.
"""

from collections import Counter
from collections.abc import Iterator, Sequence
from functools import lru_cache
from ipaddress import ip_address, ip_network
from typing import Final

from duolog_protocol.broker.acl_types import (
    CLUSTER_NAME,
    AclOperation,
    AclPatternType,
    AclPermissionType,
    AclResourceType,
)
from duolog_protocol.broker.security_messages import AclBinding, AclEntry, AclFilter

Pattern = tuple[int, str, int]
"""Resource type, name and pattern type."""

WILDCARD: Final = "*"
EVERYONE: Final = "User:*"
DENY: Final = AclPermissionType.DENY
LITERAL: Final = AclPatternType.LITERAL
PREFIXED: Final = AclPatternType.PREFIXED
_ANY: Final = 1
_IMPLIED_BY: Final[dict[int, tuple[int, ...]]] = {
    AclOperation.DESCRIBE: (
        AclOperation.READ,
        AclOperation.WRITE,
        AclOperation.DELETE,
        AclOperation.ALTER,
    ),
    AclOperation.DESCRIBE_CONFIGS: (AclOperation.ALTER_CONFIGS,),
}
_CODES: Final = {
    "resource_type": frozenset(AclResourceType),
    "pattern_type": frozenset(AclPatternType),
    "operation": frozenset(AclOperation),
    "permission_type": frozenset(AclPermissionType),
}


class Acls:
    """All ACLs. The time of a decision does not depend on the ACLs of other principals."""

    def __init__(self, *, allows_if_none: bool = False) -> None:
        """`allows_if_none` allows everything on a resource to which no pattern applies."""
        self._allows_if_none = allows_if_none
        self.by_pattern: dict[Pattern, Sequence[AclEntry]] = {}
        self._by_principal: dict[str, dict[Pattern, list[AclEntry]]] = {}
        self._prefix_lengths: Counter[int] = Counter()
        self.count = 0

    def set(self, pattern: Pattern, entries: Sequence[AclEntry]) -> None:
        """Replace the ACLs of a pattern."""
        old = self.by_pattern.pop(pattern, ())
        for principal in {each.principal for each in old}:
            del self._by_principal[principal][pattern]
            if not self._by_principal[principal]:
                del self._by_principal[principal]
        for each in entries:
            self._by_principal.setdefault(each.principal, {}).setdefault(pattern, []).append(each)
        if entries:
            self.by_pattern[pattern] = entries
        self.count += len(entries) - len(old)
        if pattern[2] == PREFIXED:
            self._prefix_lengths += Counter({len(pattern[1]): len(entries) - len(old)})

    def allows(self, principal: str, address: str, operation: int, kind: int, name: str) -> bool:
        """Return whether an ACL allows an operation on a resource, and no ACL denies it."""
        patterns = [each for each in self._patterns(kind, name) if each in self.by_pattern]
        if not patterns:
            return self._allows_if_none
        is_allowed = False
        for pattern in patterns:
            for each in self._entries(principal, address, pattern):
                is_named = each.operation in (operation, AclOperation.ALL)
                if each.permission_type != DENY:
                    is_allowed |= is_named or each.operation in _IMPLIED_BY.get(operation, ())
                elif is_named:
                    return False
        return is_allowed

    def allows_some(self, principal: str, address: str, operation: int, kind: int) -> bool:
        """Return whether an operation is allowed on at least one possible resource of a type."""
        other = "\0"  # completes a prefix to a name that no further ACL has
        names = [
            name + other if pattern_type == PREFIXED else name
            for each in (principal, EVERYONE)
            for found, name, pattern_type in self._by_principal.get(each, ())
            if found == kind
        ]
        return any(self.allows(principal, address, operation, kind, x) for x in (other, *names))

    def _patterns(self, kind: int, name: str) -> list[Pattern]:
        """Return the patterns that would apply to a resource."""
        prefixes = [(kind, name[:n], PREFIXED) for n in self._prefix_lengths if n <= len(name)]
        return [(kind, name, LITERAL), (kind, WILDCARD, LITERAL), *prefixes]

    def _entries(self, principal: str, address: str, pattern: Pattern) -> Iterator[AclEntry]:
        for name in (principal, EVERYONE):
            for each in self._by_principal.get(name, {}).get(pattern, ()):
                if each.host in (WILDCARD, address) or _contains(each.host, address):
                    yield each

    def select(self, wanted: AclFilter) -> dict[Pattern, list[AclEntry]]:
        """Return the ACLs that a filter selects."""
        kinds = list(AclResourceType) if wanted.resource_type == _ANY else [wanted.resource_type]
        types = [wanted.pattern_type] if wanted.pattern_type >= LITERAL else [LITERAL, PREFIXED]
        name = wanted.resource_name
        if name is None:
            patterns = [each for each in self.by_pattern if each[0] in kinds and each[2] in types]
        elif wanted.pattern_type == AclPatternType.MATCH:
            patterns = [each for kind in kinds for each in self._patterns(kind, name)]
        else:
            patterns = [(kind, name, each) for kind in kinds for each in types]
        found: dict[Pattern, list[AclEntry]] = {}
        for pattern in patterns:
            if entries := [
                each
                for each in self.by_pattern.get(pattern, ())
                if wanted.principal in (None, each.principal)
                and wanted.host in (None, each.host)
                and wanted.operation in (_ANY, each.operation)
                and wanted.permission_type in (_ANY, each.permission_type)
            ]:
                found[pattern] = entries
        return found


@lru_cache(4096)
def _contains(host: str, address: str) -> bool:
    """Return whether `host` is another spelling of the address, or a network that contains it."""
    try:
        return ip_address(address) in ip_network(host, strict=False)
    except ValueError:
        return False


def filter_problem(wanted: AclFilter | AclBinding) -> str | None:
    """Explain why a filter is invalid; None if it is valid."""
    for field, codes in _CODES.items():
        if getattr(wanted, field) not in codes:
            return f"{field} must be between 1 and {len(codes)}, not {getattr(wanted, field)}"
    return None


def binding_problem(acl: AclBinding) -> str | None:
    """Explain why an ACL cannot be created; None if it can."""
    if _ANY in (acl.resource_type, acl.operation, acl.permission_type):
        return (
            "ANY is valid only in filters: specify a resource type, an operation and a permission"
        )
    if acl.pattern_type not in (LITERAL, PREFIXED):
        return f"pattern_type must be 3 (literal) or 4 (prefixed), not {acl.pattern_type}"
    if acl.resource_type == AclResourceType.CLUSTER and acl.resource_name != CLUSTER_NAME:
        return f"the cluster resource must be named {CLUSTER_NAME}, not {acl.resource_name[:100]!r}"
    if not acl.resource_name:
        return "the resource name is empty: use * for all resources"
    if ":" not in acl.principal:
        return f"principal must be User:NAME, not {acl.principal[:100]!r}"
    return filter_problem(acl)
