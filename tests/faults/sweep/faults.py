"""The faults that can hit each request, all of which can happen on a healthy cluster."""

from typing import Final, NamedTuple

from duolog_cluster.testing.faults.exchange import SeenRequest

from .programs import INPUTS_COUNT


class Fault(NamedTuple):
    """A kind that ends in "-after" lets the request take effect, and then hides its result.

    refuse, fail-after              the response has the error `detail`
    disconnect, disconnect-after    the connection closes
    move, move-after                the partitions that `detail` names get another leader
    restart, kill-after             the broker stops cleanly or is killed, and starts again
    evict, rebalance                the group removes its member, or rebalances
    """

    kind: str
    detail: str = ""

    def __str__(self) -> str:
        return f"{self.kind} {self.detail}".strip()


class _Api(NamedTuple):
    server: str = ""
    """The partition whose leader answers: source, output, group or transaction."""
    errors_before: tuple[str, ...] = ()
    """Retriable errors with which a broker refuses the request."""
    errors_after: tuple[str, ...] = ()
    """Retriable errors that a broker may send although the request takes effect."""


RESTARTS: Final = ("restart", "kill-after")
WITH_TOPIC_ERRORS: Final = ("Metadata", "Fetch", "ListOffsets")
"""The APIs whose errors belong to a topic."""

_OF_LEADER: Final = ("NOT_LEADER_OR_FOLLOWER", "UNKNOWN_TOPIC_OR_PARTITION", "KAFKA_STORAGE_ERROR")
_UNSURE: Final = ("NOT_COORDINATOR", "COORDINATOR_NOT_AVAILABLE")
_LOADING: Final = "COORDINATOR_LOAD_IN_PROGRESS"
_MEMBERSHIP: Final = _Api("group", (*_UNSURE, _LOADING))
_COMMIT: Final = _Api(
    "group", (*_UNSURE, _LOADING, "UNKNOWN_TOPIC_OR_PARTITION"), (*_UNSURE, "REQUEST_TIMED_OUT")
)
_TRANSACTION: Final = _Api("transaction", (*_UNSURE, _LOADING, "CONCURRENT_TRANSACTIONS"), _UNSURE)
_APIS: Final = {
    "Metadata": _Api("", ("LEADER_NOT_AVAILABLE", "UNKNOWN_TOPIC_OR_PARTITION")),
    "FindCoordinator": _Api("", ("COORDINATOR_NOT_AVAILABLE",)),
    "Produce": _Api(
        "output",
        (*_OF_LEADER, "NOT_ENOUGH_REPLICAS"),
        ("NOT_LEADER_OR_FOLLOWER", "REQUEST_TIMED_OUT", "NOT_ENOUGH_REPLICAS_AFTER_APPEND"),
    ),
    "Fetch": _Api("source", (*_OF_LEADER, "FENCED_LEADER_EPOCH", "UNKNOWN_LEADER_EPOCH")),
    "ListOffsets": _Api("source", (*_OF_LEADER, "LEADER_NOT_AVAILABLE")),
    "OffsetFetch": _MEMBERSHIP,
    "JoinGroup": _MEMBERSHIP,
    # A coordinator that is still loading gives these two the answers of a running group.
    "SyncGroup": _Api("group", (*_UNSURE, "REBALANCE_IN_PROGRESS")),
    "Heartbeat": _Api("group", _UNSURE),
    "ConsumerGroupHeartbeat": _MEMBERSHIP,
    "LeaveGroup": _MEMBERSHIP,
    "OffsetCommit": _COMMIT,
    "TxnOffsetCommit": _COMMIT,
    "InitProducerId": _TRANSACTION,
    "AddPartitionsToTxn": _TRANSACTION,
    "AddOffsetsToTxn": _TRANSACTION,
    "EndTxn": _TRANSACTION,
}
_OF_MEMBERS: Final = (
    "Fetch",
    "Heartbeat",
    "OffsetFetch",
    "OffsetCommit",
    "TxnOffsetCommit",
    "EndTxn",
)
"""The APIs that a program sends while its consumer is a member of the group."""
_WITHOUT_GROUP: Final = ("InitProducerId", "AddPartitionsToTxn", "AddOffsetsToTxn", "Produce")
"""The APIs whose cases are the same with both group protocols."""
_POLLED: Final = {
    "ApiVersions": 1,
    "GetTelemetrySubscriptions": 1,
    "Metadata": 2,
    "FindCoordinator": 2,
    "Heartbeat": 1,
    "ConsumerGroupHeartbeat": 3,
    "Fetch": INPUTS_COUNT + 1,
}
"""The number of these requests depends on timing, so only the first ones are positions."""
_MAX_POSITIONS: Final = 30


def is_position(api: str, number: int) -> bool:
    """Return whether the nth request of an API is a step of the program, and not just a poll."""
    return number <= _POLLED.get(api, _MAX_POSITIONS)


def faults_at(request: SeenRequest, program: str, group_protocol: str) -> list[Fault]:
    """Return the faults that can hit a request."""
    if group_protocol != "classic" and request.api in _WITHOUT_GROUP:
        return []

    api = _APIS.get(request.api, _Api())
    if request.api == "InitProducerId" and program == "produce":
        api = _Api("", (_LOADING,))  # any broker can give out an id
    elif request.api in WITH_TOPIC_ERRORS and not request.topics:
        api = api._replace(errors_before=())

    faults = [Fault("refuse", error) for error in api.errors_before]
    if request.fields.get("require_stable"):
        faults.append(Fault("refuse", "UNSTABLE_OFFSET_COMMIT"))
    faults += [Fault("fail-after", error) for error in api.errors_after]
    faults += [Fault("disconnect"), Fault("disconnect-after")]
    if not api.server:
        return faults

    # The steps of a transaction depend on each other's leaders.
    moved = {api.server}
    if program == "transform" and request.api in ("Produce", "TxnOffsetCommit", "EndTxn"):
        moved = {"output", "group", "transaction"}
    faults += [Fault("move", server) for server in sorted(moved)]
    faults += [Fault("move-after", api.server), *map(Fault, RESTARTS)]

    if request.api in _OF_MEMBERS and program != "produce":
        faults += [Fault("evict"), Fault("rebalance")]
    return faults
