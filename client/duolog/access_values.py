"""ACL bindings, ACL filters and quota entities, as `Admin` takes and returns them.

Operations and resource types are strings with Kafka's names, such as "DESCRIBE_CONFIGS". The
spelling "DescribeConfigs" means the same.
"""

from typing import Final, NamedTuple

DEFAULT_ENTITY: Final = "<default>"


class AclBinding(NamedTuple):
    """One ACL of the brokers: `AclBinding("User:alice", "READ", "TOPIC", "orders")`."""

    principal: str
    """`User:NAME`, or only the name; `*` means all users."""
    operation: str
    """READ, WRITE, CREATE, DELETE, ALTER, DESCRIBE, ALL, or another of Kafka's operations."""
    resource_type: str
    """TOPIC, GROUP, TRANSACTIONAL_ID or CLUSTER."""
    resource_name: str = ""
    """`*` means all resources of the type. The cluster needs no name."""
    pattern_type: str = "LITERAL"
    """PREFIXED applies to all names that begin with `resource_name`."""
    permission: str = "ALLOW"
    """DENY overrides all ACLs that allow the operation."""
    host: str = "*"
    """IP address of the client; `*` means all addresses."""


class AclFilter(NamedTuple):
    """Selects the ACLs that have the given fields of `AclBinding`; None means any value."""

    principal: str | None = None
    operation: str | None = None
    resource_type: str | None = None
    resource_name: str | None = None
    pattern_type: str | None = None
    """MATCH selects all ACLs that apply to `resource_name`, also by a prefix or `*`."""
    permission: str | None = None
    host: str | None = None


class QuotaEntity(NamedTuple):
    """The owner of quotas: a user, a client id, both, or an IP address.

    The name "<default>" means each user, client id or address that has no other quota.
    """

    user: str | None = None
    client_id: str | None = None
    ip: str | None = None
