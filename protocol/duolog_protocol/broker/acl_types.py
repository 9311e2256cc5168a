"""The terms of Kafka's ACLs with their codes, and the permissions that an API can require."""

from enum import IntEnum
from typing import Final

from ..tuples import NamedTuple

CLUSTER_NAME: Final = "kafka-cluster"
"""Name of the only resource of type CLUSTER."""


class AclResourceType(IntEnum):
    """Kafka's `ResourceType`. ANY is valid only in filters."""

    ANY = 1
    TOPIC = 2
    GROUP = 3
    CLUSTER = 4
    TRANSACTIONAL_ID = 5
    DELEGATION_TOKEN = 6
    USER = 7


class AclPatternType(IntEnum):
    """Kafka's `PatternType`. ANY and MATCH are valid only in filters."""

    ANY = 1
    MATCH = 2
    """Selects all patterns that apply to a name: literal, prefixed and wildcard."""
    LITERAL = 3
    PREFIXED = 4


class AclOperation(IntEnum):
    """Kafka's `AclOperation`. ANY is valid only in filters."""

    ANY = 1
    ALL = 2
    READ = 3
    WRITE = 4
    CREATE = 5
    DELETE = 6
    ALTER = 7
    DESCRIBE = 8
    CLUSTER_ACTION = 9
    DESCRIBE_CONFIGS = 10
    ALTER_CONFIGS = 11
    IDEMPOTENT_WRITE = 12
    CREATE_TOKENS = 13
    DESCRIBE_TOKENS = 14
    TWO_PHASE_COMMIT = 15


class AclPermissionType(IntEnum):
    """Kafka's `AclPermissionType`. ANY is valid only in filters."""

    ANY = 1
    DENY = 2
    ALLOW = 3


class Needs(NamedTuple):
    """A permission that a request requires."""

    operation: AclOperation
    resource_type: AclResourceType = AclResourceType.CLUSTER
    name: str = ""
    """Field of the request with the name of the resource; a denial refuses the whole request."""
    each: str = ""
    """Field of the request with a list; a denial refuses only that element.

    An element is the name of a resource, or has the name as its first field.
    """
    results: str = ""
    """Field of the response with the results of the elements; empty means the name of `each`."""


READ_GROUP: Final = Needs(AclOperation.READ, AclResourceType.GROUP, "group_id")
WRITE_TRANSACTION: Final = Needs(
    AclOperation.WRITE, AclResourceType.TRANSACTIONAL_ID, "transactional_id"
)
READ_TOPICS: Final = Needs(AclOperation.READ, AclResourceType.TOPIC, each="partitions")
DESCRIBE_TOPICS: Final = Needs(AclOperation.DESCRIBE, AclResourceType.TOPIC, each="partitions")
