"""The messages between a client and zkserver in duolog's own (native) protocol.

API keys are 1000 plus ZooKeeper's operation code if there is one. Fields are those of
`zookeeper.jute` in the same order, so the decoder for ZooKeeper's protocol (jute) produces the same
request objects. Every response and every watch event also carries a value called `context`: the
last zxid that the server had processed when it created the message.
"""

from collections.abc import Sequence
from typing import Final

from ..apis import API_VERSIONS, AnyApi, Api
from ..codec import (
    BOOL,
    INT8,
    INT32,
    INT64,
    FieldType,
    array,
    binary,
    data,
    integer,
    long_list,
    string,
    structure,
    text,
)
from ..native.schema import Schema
from ..tuples import NamedTuple
from ..types import Acl, Stat

MAX_DATA_BYTES: Final = (1 << 31) - 1
"""Upper bound of the wire format for data, paths and multis. The setting `jute_max_frame_bytes` is
what a server accepts."""
MAX_FRAME_BYTES: Final = 2 * 1024 * 1024
"""Frame limit of a server with default settings. ApiVersions reports that of each server."""
COMMAND_CLIENT_NAME: Final = "duolog-command"
RESERVED_CLIENT_NAMES: Final = ("kbroker", COMMAND_CLIENT_NAME)
"""Names in ApiVersions for which a server keeps some connections above its limits."""
MAX_CHILDREN: Final = 1_000_000
MAX_MULTI_OPS: Final = 1024
"""Maximum number of operations in the header of a Multi or MultiRead. More are an attachment."""
MAX_MEMBERS_BYTES: Final = 16 * 1024
"""Maximum size of a member list of an ensemble, which is text."""
PASSWORD_BYTES: Final = 16
MAX_CREDENTIAL_BYTES: Final = 4096
MAX_WATCHES_PER_LIST: Final = 20_000
"""Maximum number of paths in one list of SetWatches. Five lists of shortest paths stay below 16 MiB
of memory."""
MAX_LIST_BYTES: Final = 64 * 1024 * 1024

PATH: Final = text(MAX_DATA_BYTES)
_LISTED_PATH: Final = string(MAX_DATA_BYTES)
"""A path in a list, which is an attachment if it is long."""
STAT: Final = structure(Stat, *[INT64] * 11)
_ACL_ENTRY: Final = structure(Acl, integer(0, 31), string(64), string(1024))
ACL_LIST: Final = array(_ACL_ENTRY, 64, nullable=True)
MAX_STORED_ACL_ENTRIES: Final = 250
"""Maximum number of entries in a stored list. It can exceed that of a request, because an `auth`
entry of a request is stored as several entries."""
_ZNODE_DATA: Final = data(MAX_DATA_BYTES, nullable=True)


class Empty(NamedTuple):
    """A message without fields."""


EMPTY: Final = Schema(Empty)


class ConnectRequest(NamedTuple):
    """Open a session (`session_id` 0) or reconnect to one."""

    last_zxid_seen: int
    """A server that has not reached this zxid refuses the client (SERVER_BEHIND_CLIENT)."""
    timeout_ms: int
    """Requested session timeout, which the server limits to its own range."""
    session_id: int
    password: bytes
    read_only: bool
    """The client accepts a server without a quorum."""


class ConnectResponse(NamedTuple):
    """The session. Possible errors: SESSION_EXPIRED, SERVER_BEHIND_CLIENT."""

    timeout_ms: int
    """The negotiated session timeout."""
    session_id: int
    password: bytes
    """Required to reconnect to the session."""
    read_only: bool
    server_id: int


class CreateRequest(NamedTuple):
    """Create a znode."""

    path: str
    data: bytes | None
    acl: tuple[Acl, ...] | None
    """Must have an entry: null or an empty list gets INVALID_ACL."""
    flags: int
    """A `CreateMode`."""
    ttl_ms: int
    """Time to live; -1 except in the TTL modes."""


class CreateResponse(NamedTuple):
    """The path of the created znode, with the counter of a sequential mode, and its Stat."""

    path: str
    stat: Stat


class DeleteRequest(NamedTuple):
    """Delete a znode; `version` -1 matches every version."""

    path: str
    version: int


class ExistsRequest(NamedTuple):
    """Read a znode's Stat. A `watch` also reports the creation of a missing znode."""

    path: str
    watch: bool


class StatResponse(NamedTuple):
    """A Stat."""

    stat: Stat


class GetDataRequest(NamedTuple):
    """Read a znode's data and Stat."""

    path: str
    watch: bool


class GetDataResponse(NamedTuple):
    """The Stat comes first, so that replies for the same node differ only in the envelope."""

    stat: Stat
    data: bytes | None


class SetDataRequest(NamedTuple):
    """Replace a znode's data; `version` -1 matches every version."""

    path: str
    data: bytes | None
    version: int


class GetChildrenRequest(NamedTuple):
    """List a znode's children."""

    path: str
    watch: bool


class GetChildrenResponse(NamedTuple):
    """The Stat of the parent and the names of its children, unordered."""

    stat: Stat
    children: list[str]


class SyncRequest(NamedTuple):
    """Answered once the server has applied all changes committed before the request arrived."""

    path: str


class SyncResponse(NamedTuple):
    """The path of the request."""

    path: str


class CheckRequest(NamedTuple):
    """Compare a znode's version; `version` -1 only checks that the znode exists."""

    path: str
    version: int


class MultiOp(NamedTuple):
    """One operation of a multi. Unused fields are null, 0 for `flags`, and otherwise -1."""

    kind: int
    """One of `MultiKind`."""
    path: str
    data: bytes | None
    acl: tuple[Acl, ...] | None
    flags: int
    ttl_ms: int
    version: int


class MultiKind:
    """ZooKeeper's operation codes inside a multi and a multiRead."""

    CREATE: Final = 1
    """Uses `path`, `data`, `acl`, `flags` and `ttl_ms`."""
    DELETE: Final = 2
    """Uses `path` and `version`."""
    GET_DATA: Final = 4
    """Only in a MultiRead."""
    SET_DATA: Final = 5
    """Uses `path`, `data` and `version`."""
    GET_CHILDREN: Final = 8
    """Only in a MultiRead."""
    CHECK: Final = 13
    """Uses `path` and `version`."""
    CREATE2: Final = 15
    """The same as CREATE, but a jute client also gets the Stat. Creates of container and TTL nodes
    have this kind."""


class MultiRequest(NamedTuple):
    """Execute all operations or none, as one transaction."""

    ops: tuple[MultiOp, ...]


class MultiResult(NamedTuple):
    """Result of one operation of a multi.

    If the multi failed, every operation has an error code: 0 before the operation that failed, the
    cause at this operation, RUNTIME_INCONSISTENCY after it (ZooKeeper `ErrorResult`).
    """

    kind: int
    """The kind of the operation; -1 if the multi failed."""
    error_code: int
    path: str | None
    """The created path of a create."""
    stat: Stat | None
    """The Stat of a create or a set."""


class MultiResponse(NamedTuple):
    """One result for each operation. The envelope's error code is 0 even if the multi failed."""

    results: list[MultiResult]


class ReadOp(NamedTuple):
    """One operation of a multiRead."""

    kind: int
    """`MultiKind.GET_DATA` or `MultiKind.GET_CHILDREN`."""
    path: str


class MultiReadRequest(NamedTuple):
    """Read several znodes at the same zxid."""

    ops: tuple[ReadOp, ...]


class ReadResult(NamedTuple):
    """Result of one operation of a multiRead. Each operation succeeds or fails independently."""

    kind: int
    """The kind of the operation; -1 if it failed."""
    error_code: int
    data: bytes | None
    """For a GET_DATA."""
    stat: Stat | None
    """For a GET_DATA."""
    joined_names: bytes | None
    """For a GET_CHILDREN: the names, joined by `/`."""


class MultiReadResponse(NamedTuple):
    """One result for each operation."""

    results: list[ReadResult]


class GetAclRequest(NamedTuple):
    """Read a znode's ACL list."""

    path: str


class GetAclResponse(NamedTuple):
    """The ACL list and the Stat. Digests are masked unless the client has ADMIN (CVE-2019-0201)."""

    acl: Sequence[Acl]
    stat: Stat


class SetAclRequest(NamedTuple):
    """Replace a znode's ACL list. `version` must match the aversion; -1 matches all."""

    path: str
    acl: tuple[Acl, ...] | None
    """Must have an entry: null or an empty list gets INVALID_ACL."""
    version: int


class PathRequest(NamedTuple):
    """A request that has only a path."""

    path: str


class GetEphemeralsResponse(NamedTuple):
    """Paths of the session's ephemeral znodes below the requested prefix."""

    paths: list[str]


class GetAllChildrenNumberResponse(NamedTuple):
    """Number of descendants."""

    number: int


class WatchesRequest(NamedTuple):
    """Check or remove the connection's watches on a path."""

    path: str
    watcher_type: int
    """A `WatcherType`."""


class AuthRequest(NamedTuple):
    """Add an identity to the connection."""

    scheme: str
    credential: bytes


class SaslToken(NamedTuple):
    """One token of a SASL exchange in either direction."""

    token: bytes | None
    """Null only from a server without SASL, or from one that keeps the connection after a
    failure."""


class ClientIdentity(NamedTuple):
    """An identity of a connection without its secret."""

    scheme: str
    user: str


class WhoAmIResponse(NamedTuple):
    """All identities of the connection."""

    identities: tuple[ClientIdentity, ...]


class ReconfigRequest(NamedTuple):
    """Change the ensemble's members (ZooKeeper `reconfig`)."""

    joining_servers: str | None
    leaving_servers: str | None
    new_members: str | None
    config_version: int
    """Required version of the current configuration; -1 matches every version."""


class SetWatchesRequest(NamedTuple):
    """Restore watches after a reconnect. A watch whose event was missed fires at once."""

    relative_zxid: int
    """The last zxid that this client has seen."""
    data_watches: list[str]
    exist_watches: list[str]
    child_watches: list[str]
    persistent_watches: list[str]
    persistent_recursive_watches: list[str]
    resume: bool
    """True: the server sends all missed events in order, or COMPACTED for a watch whose events it
    no longer knows. False: at most one event for each watch, as in ZooKeeper."""


class AddWatchRequest(NamedTuple):
    """Add a persistent watch."""

    path: str
    mode: int
    """An `AddWatchMode`."""
    after_zxid: int
    """The server first sends the events after this zxid, or COMPACTED if it no longer knows them;
    -1 selects future events only."""


class WatchEvent(NamedTuple):
    """An event of a watch. It precedes every reply with the change; its context is its zxid."""

    type: int
    """An `EventType`."""
    state: int
    """A `KeeperState`."""
    path: str


_VERSION: Final = INT32
_PATH_LIST: Final = long_list(_LISTED_PATH, MAX_WATCHES_PER_LIST, MAX_DATA_BYTES)
_MULTI_OP: Final = structure(
    MultiOp, INT8, _LISTED_PATH, _ZNODE_DATA, ACL_LIST, INT32, INT64, _VERSION
)
_NULLABLE_STAT: Final = structure(Stat, *[INT64] * 11, nullable=True)
_MULTI_RESULT: Final = structure(
    MultiResult, INT8, INT32, string(MAX_DATA_BYTES, nullable=True), _NULLABLE_STAT
)
_READ_RESULT: Final = structure(
    ReadResult,
    INT8,
    INT32,
    binary(MAX_DATA_BYTES, nullable=True),
    _NULLABLE_STAT,
    binary(MAX_DATA_BYTES, nullable=True),
)
_READ_OP: Final = structure(ReadOp, INT8, _LISTED_PATH)
_STAT_RESPONSE: Final = Schema(StatResponse, STAT)


def _operations(of: FieldType) -> FieldType:
    return long_list(of, MAX_DATA_BYTES, MAX_DATA_BYTES, inline_count=MAX_MULTI_OPS)


CONNECT: Final = Api(
    1000,
    "Connect",
    Schema(ConnectRequest, INT64, INT32, INT64, binary(PASSWORD_BYTES), BOOL),
    Schema(ConnectResponse, INT32, INT64, binary(PASSWORD_BYTES), BOOL, INT32),
)
CREATE: Final = Api(
    1001,
    "Create",
    Schema(CreateRequest, PATH, _ZNODE_DATA, ACL_LIST, INT32, INT64),
    Schema(CreateResponse, PATH, STAT),
)
DELETE: Final = Api(1002, "Delete", Schema(DeleteRequest, PATH, _VERSION), EMPTY)
EXISTS: Final = Api(1003, "Exists", Schema(ExistsRequest, PATH, BOOL), _STAT_RESPONSE)
GET_DATA: Final = Api(
    1004,
    "GetData",
    Schema(GetDataRequest, PATH, BOOL),
    Schema(GetDataResponse, STAT, _ZNODE_DATA),
)
SET_DATA: Final = Api(
    1005, "SetData", Schema(SetDataRequest, PATH, _ZNODE_DATA, _VERSION), _STAT_RESPONSE
)
GET_CHILDREN: Final = Api(
    1008,
    "GetChildren",
    Schema(GetChildrenRequest, PATH, BOOL),
    Schema(GetChildrenResponse, STAT, long_list(_LISTED_PATH, MAX_CHILDREN, MAX_LIST_BYTES)),
)
SYNC: Final = Api(1009, "Sync", Schema(SyncRequest, PATH), Schema(SyncResponse, PATH))
PING: Final = Api(1011, "Ping", EMPTY, EMPTY)
CHECK: Final = Api(1013, "Check", Schema(CheckRequest, PATH, _VERSION), EMPTY)
MULTI: Final = Api(
    1014,
    "Multi",
    Schema(MultiRequest, _operations(_MULTI_OP)),
    Schema(MultiResponse, long_list(_MULTI_RESULT, MAX_DATA_BYTES, MAX_DATA_BYTES)),
)
MULTI_READ: Final = Api(
    1022,
    "MultiRead",
    Schema(MultiReadRequest, _operations(_READ_OP)),
    Schema(MultiReadResponse, long_list(_READ_RESULT, MAX_DATA_BYTES, MAX_DATA_BYTES)),
)
GET_ACL: Final = Api(
    1006,
    "GetAcl",
    Schema(GetAclRequest, PATH),
    Schema(GetAclResponse, long_list(_ACL_ENTRY, MAX_STORED_ACL_ENTRIES, MAX_FRAME_BYTES), STAT),
)
SET_ACL: Final = Api(
    1007, "SetAcl", Schema(SetAclRequest, PATH, ACL_LIST, _VERSION), _STAT_RESPONSE
)
RECONFIG: Final = Api(
    1016,
    "Reconfig",
    Schema(
        ReconfigRequest,
        string(MAX_MEMBERS_BYTES, nullable=True),
        string(MAX_MEMBERS_BYTES, nullable=True),
        string(MAX_MEMBERS_BYTES, nullable=True),
        INT64,
    ),
    Schema(GetDataResponse, STAT, _ZNODE_DATA),
)
CHECK_WATCHES: Final = Api(1017, "CheckWatches", Schema(WatchesRequest, PATH, INT32), EMPTY)
REMOVE_WATCHES: Final = Api(1018, "RemoveWatches", Schema(WatchesRequest, PATH, INT32), EMPTY)
AUTH: Final = Api(
    1100, "Auth", Schema(AuthRequest, string(64), binary(MAX_CREDENTIAL_BYTES)), EMPTY
)
SASL: Final = Api(
    1102,
    "Sasl",
    Schema(SaslToken, binary(MAX_CREDENTIAL_BYTES)),
    Schema(SaslToken, binary(MAX_CREDENTIAL_BYTES, nullable=True)),
)
GET_EPHEMERALS: Final = Api(
    1103,
    "GetEphemerals",
    Schema(PathRequest, PATH),
    Schema(GetEphemeralsResponse, long_list(_LISTED_PATH, MAX_CHILDREN, MAX_LIST_BYTES)),
)
GET_ALL_CHILDREN_NUMBER: Final = Api(
    1104,
    "GetAllChildrenNumber",
    Schema(PathRequest, PATH),
    Schema(GetAllChildrenNumberResponse, INT32),
)
WHO_AM_I: Final = Api(
    1107,
    "WhoAmI",
    EMPTY,
    Schema(WhoAmIResponse, array(structure(ClientIdentity, string(64), string(1024)))),
)
SET_WATCHES: Final = Api(
    1105,
    "SetWatches",
    Schema(SetWatchesRequest, INT64, *[_PATH_LIST] * 5, BOOL),
    EMPTY,
)
ADD_WATCH: Final = Api(1106, "AddWatch", Schema(AddWatchRequest, PATH, INT32, INT64), EMPTY)
CLOSE_SESSION: Final = Api(1111, "CloseSession", EMPTY, EMPTY)

WATCH_EVENT_KEY: Final = 1
WATCH_EVENT: Final = Schema(WatchEvent, INT8, INT32, PATH)

ZK_APIS: Final[dict[int, AnyApi]] = {
    api.key: api
    for api in (
        API_VERSIONS,
        CONNECT,
        CREATE,
        DELETE,
        EXISTS,
        GET_DATA,
        SET_DATA,
        GET_CHILDREN,
        SYNC,
        PING,
        CHECK,
        MULTI,
        MULTI_READ,
        GET_ACL,
        SET_ACL,
        RECONFIG,
        CHECK_WATCHES,
        REMOVE_WATCHES,
        AUTH,
        SASL,
        GET_EPHEMERALS,
        GET_ALL_CHILDREN_NUMBER,
        WHO_AM_I,
        SET_WATCHES,
        ADD_WATCH,
        CLOSE_SESSION,
    )
}

CREATE2_KEY: Final = 1015
"""API key of a jute client's create2, createContainer and createTTL: a CREATE whose reply has the
Stat. Replies to native clients always have it, so this key is not in `ZK_APIS`."""
GET_CHILDREN2_KEY: Final = 1012
"""API key of a jute client's getChildren2: a GET_CHILDREN whose reply has the Stat."""
SASL_KEY: Final = SASL.key
"""Api key of a SASL token (`SaslToken`) in both protocols."""
