"""The ACLs, users and quotas that a broker enforces, and the permissions of one connection.

The class `Rules` holds the ACLs, users and quotas, and all connections share one instance of it.
The class `Rights` answers whether the principal of one connection may perform an operation, and
caches its answers until the ACLs change.
"""

from collections.abc import Callable, Collection
from typing import Final

from duolog_protocol.broker.acl_types import CLUSTER_NAME, AclOperation, AclResourceType

from .acls import Acls
from .quotas import Quotas
from .users import Users

ANONYMOUS: Final = "ANONYMOUS"
_MAX_CACHED: Final = 4096
_MAX_CACHED_CHARS: Final = 256


class Rules:
    """The state that all connections share."""

    def __init__(
        self, acls: Acls | None, super_users: Collection[str], users: Users, quotas: Quotas
    ) -> None:
        """`acls` is None for a broker without an authorizer."""
        self.acls = acls
        self.super_users = frozenset(super_users)
        self.users = users
        self.quotas = quotas


class Rights:
    """Decides for one connection. Decisions are cached until `forget` is called."""

    def __init__(
        self,
        rules: Rules,
        user: str,
        address: str,
        on_denied: Callable[[str, AclOperation, AclResourceType, str], None],
    ) -> None:
        self.user = user
        self.principal = f"User:{user}"
        self.acls = None if self.principal in rules.super_users else rules.acls
        """The ACLs that bind this connection, if any."""
        self._address = address
        self._on_denied = on_denied
        self._cached: dict[tuple[int, int, str], bool] = {}
        self.denial: tuple[AclOperation, AclResourceType, str] | None = None
        """The last operation that `check` has denied in the current request."""
        self.may_replicate = self.principal in rules.super_users
        """Whether the connection can act as a broker without an ACL."""
        self.is_broker: Callable[[], bool] = lambda: False
        """Returns whether a registered broker has this identity."""

    def forget(self) -> None:
        """Discard the cached decisions, because the ACLs have changed."""
        self._cached.clear()

    def has(
        self, operation: int, kind: int = AclResourceType.CLUSTER, name: str = CLUSTER_NAME
    ) -> bool:
        """Return whether an operation is allowed."""
        if self.acls is None:
            return (
                operation != AclOperation.CLUSTER_ACTION or self.may_replicate or self.is_broker()
            )
        found = self._cached.get((operation, kind, name))
        if found is None:
            found = self.acls.allows(self.principal, self._address, operation, kind, name)
            if len(self._cached) < _MAX_CACHED and len(name) <= _MAX_CACHED_CHARS:
                self._cached[operation, kind, name] = found
        return found

    def check(
        self,
        operation: AclOperation,
        kind: AclResourceType = AclResourceType.CLUSTER,
        name: str = CLUSTER_NAME,
    ) -> bool:
        """Return whether an operation is allowed, and report a denial."""
        if self.has(operation, kind, name):
            return True
        self.denial = operation, kind, name
        self._on_denied(self.principal, operation, kind, name)
        return False

    def has_some(self, operation: int, kind: int) -> bool:
        """Return whether an operation is allowed on at least one resource of a type."""
        acls = self.acls
        return acls is None or acls.allows_some(self.principal, self._address, operation, kind)

    def among(self, operations: int, kind: int, name: str) -> int:
        """Return the allowed ones of a set of operations, in which each code is a bit number.

        A negative value, which means "not requested", stays as it is.
        """
        if operations < 0:
            return operations
        return sum(1 << x for x in AclOperation if operations >> x & 1 and self.has(x, kind, name))
