"""Values that both daemons and the client share.

This module owns the types of the two original systems (Zxid, Stat, Acl, CreateMode, TopicPartition)
and the functions that compute with them. Source: ZooKeeper `zookeeper.jute`, Kafka
`TopicPartition`.
"""

from enum import IntEnum, IntFlag
from typing import Final, NewType

from .tuples import NamedTuple

Zxid = NewType("Zxid", int)
"""A transaction id: epoch in the high 32 bits, counter in the low 32; always >= 0."""

ZXID_COUNTER_BITS: Final = 32
ZXID_COUNTER_LAST: Final = (1 << ZXID_COUNTER_BITS) - 1
ZXID_EPOCH_LAST: Final = (1 << 31) - 1
SERVER_ID_LAST: Final = 255
PORT_LAST: Final = 65_535
MAX_HOST_BYTES: Final = 255
"""Maximum length of a host name or address; DNS names are no longer."""
MAX_CHUNK_BYTES: Final = 16 * 1024 * 1024
"""Maximum size of a chunk of a zkserver snapshot."""


def make_zxid(epoch: int, counter: int) -> Zxid:
    """Combine an epoch and a counter."""
    assert 0 <= epoch <= ZXID_EPOCH_LAST, epoch
    assert 0 <= counter <= ZXID_COUNTER_LAST, counter
    return Zxid(epoch << ZXID_COUNTER_BITS | counter)


def epoch_of(zxid: int) -> int:
    """Return the epoch of a zxid."""
    return zxid >> ZXID_COUNTER_BITS


def counter_of(zxid: int) -> int:
    """Return the counter of a zxid."""
    return zxid & ZXID_COUNTER_LAST


class Stat(NamedTuple):
    """The metadata of a znode in ZooKeeper's field order."""

    czxid: int
    """zxid of the node's creation."""
    mzxid: int
    """zxid of the last change of the data."""
    ctime: int
    """Wall-clock time of the creation in ms since the Unix epoch."""
    mtime: int
    """Wall-clock time of the last change of the data in ms since the Unix epoch."""
    version: int
    """Number of changes of the data. After an overflow it continues without the value -1."""
    cversion: int
    """Number of child creations and deletions."""
    aversion: int
    """Number of changes of the ACL."""
    ephemeral_owner: int
    """Id of the session that owns an ephemeral node; 0 for other nodes."""
    data_length: int
    """Size of the data; 0 for null data."""
    num_children: int
    pzxid: int
    """zxid of the last creation or deletion of a child."""


class Perms(IntFlag):
    """Permissions of an ACL entry."""

    READ = 1
    """Read the data and list the children."""
    WRITE = 2
    """Set the data."""
    CREATE = 4
    """Create children."""
    DELETE = 8
    """Delete children."""
    ADMIN = 16
    """Set the ACL."""
    ALL = 31
    """All permissions."""


class Acl(NamedTuple):
    """One ACL entry: `perms` granted to `id` under `scheme`."""

    perms: int
    scheme: str
    id: str


OPEN_ACL_UNSAFE: Final = (Acl(31, "world", "anyone"),)
"""Every client has all permissions."""


class CreateMode(IntEnum):
    """ZooKeeper's create flags, with its numbers."""

    PERSISTENT = 0
    """The znode stays until it is deleted."""
    EPHEMERAL = 1
    """The znode is deleted when its session ends."""
    PERSISTENT_SEQUENTIAL = 2
    """Persistent, and the server appends a counter of ten digits to the path."""
    EPHEMERAL_SEQUENTIAL = 3
    """Ephemeral, with such a counter."""
    CONTAINER = 4
    """The server deletes the znode after its last child is deleted."""
    PERSISTENT_WITH_TTL = 5
    """The server deletes the znode once it has had no children and no change for its TTL."""
    PERSISTENT_SEQUENTIAL_WITH_TTL = 6
    """With a TTL and a counter."""


class EventType(IntEnum):
    """Types of watch events, with ZooKeeper's numbers."""

    NONE = -1
    """The state of the session has changed. Only a client creates this event."""
    CREATED = 1
    """The znode was created."""
    DELETED = 2
    """The znode was deleted."""
    CHANGED = 3
    """The znode's data was set."""
    CHILD = 4
    """A child of the znode was created or deleted."""
    DATA_WATCH_REMOVED = 5
    """Never sent by a server: a client notifies its own watchers of a watch that it removed."""
    CHILD_WATCH_REMOVED = 6
    """The same for a watch on children."""
    PERSISTENT_WATCH_REMOVED = 7
    """The same for a persistent watch."""
    COMPACTED = 100
    """Only for native clients of duolog: the server no longer knows the events between the
    requested zxid and the zxid of this event. Read the znodes again."""


class AddWatchMode(IntEnum):
    """The part of the tree that a persistent watch covers, with ZooKeeper's numbers."""

    PERSISTENT = 0
    """The znode and its list of children."""
    PERSISTENT_RECURSIVE = 1
    """The znode and all its descendants, without CHILD events."""


class WatcherType(IntEnum):
    """The kinds of watches that a request selects, with ZooKeeper's numbers."""

    CHILDREN = 1
    """One-time watches on children."""
    DATA = 2
    """One-time watches on data or existence."""
    ANY = 3
    """All kinds."""
    PERSISTENT = 4
    """Persistent watches."""
    PERSISTENT_RECURSIVE = 5
    """Persistent recursive watches."""


class KeeperState(IntEnum):
    """Session states in watch events, with ZooKeeper's numbers."""

    DISCONNECTED = 0
    SYNC_CONNECTED = 3
    AUTH_FAILED = 4
    CONNECTED_READ_ONLY = 5
    EXPIRED = -112
    CLOSED = 7


class TopicPartition(NamedTuple):
    """A partition of a topic."""

    topic: str
    partition: int


class LeaderAndEpoch(NamedTuple):
    """The leader of a partition and its leader epoch; `leader_id` is -1 if there is no leader."""

    leader_id: int
    leader_epoch: int
