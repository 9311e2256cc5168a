"""Keeps chaos mode from triggering the known bugs of client libraries.

A correct program would fail or hang through such a bug, and chaos mode would blame the program. The
workarounds here are not faults, and no report shows them. "Known client bugs" in
docs/reference/chaos.md lists the bugs.
"""

from collections.abc import Callable, Collection
from functools import partial
from typing import Final

from duolog_protocol.broker.broker_messages import LIST_OFFSETS
from duolog_protocol.broker.group_messages import JOIN_GROUP, OFFSET_FETCH, OffsetFetchGroup
from duolog_protocol.error_codes import KafkaErrorCode
from kbroker.groups.pure.coordinator import PartitionCoordinator

from ..faults.exchange import Connection, Exchange
from ..observation.members import GroupMember, ObservedConsumers
from .context import ChaosContext

_METADATA_SECONDS: Final = 0.3
_MARKER_SECONDS: Final = 3.0
"""Maximum wait for the marker of a committed transaction."""
_NOT_LEADER: Final = (KafkaErrorCode.NOT_LEADER_OR_FOLLOWER,)
_NOT_COORDINATOR: Final = (KafkaErrorCode.NOT_COORDINATOR, KafkaErrorCode.COORDINATOR_NOT_AVAILABLE)
_NOT_READY: Final = (*_NOT_COORDINATOR, KafkaErrorCode.COORDINATOR_LOAD_IN_PROGRESS)


class ClientBugs:
    """Recognizes the affected libraries. Its hooks run on the threads of the brokers."""

    def __init__(self, context: ChaosContext, members: ObservedConsumers) -> None:
        self._context = context
        self._members = members
        self._fragile_term: int | None = None
        """The last term with a transactional producer that a restart can break."""

    def on_request(self, exchange: Exchange) -> None:
        """Apply the workarounds for a request."""
        connection = exchange.connection
        is_kafka_python = connection.software == "kafka-python"
        if is_of_transaction(exchange) and (is_kafka_python or self.is_aiokafka(connection)):
            self._fragile_term = self._context.term

        if exchange.key == JOIN_GROUP.key and is_kafka_python and not exchange.message.member_id:
            # Without its metadata, version 3.0 can assign nothing, and never recovers from that.
            exchange.may_start = self._context.after(_METADATA_SECONDS)
        elif exchange.key == LIST_OFFSETS.key and self.is_aiokafka(connection):
            # It would ask a former leader forever.
            exchange.on_answer.append(partial(_disconnect_at, _NOT_LEADER, "partitions"))
        elif exchange.key == OFFSET_FETCH.key and self.is_aiokafka(connection):
            # It would take the error for a group without offsets.
            exchange.on_answer.append(partial(_disconnect_at, _NOT_READY, "groups"))
            exchange.may_start = self._until_stable(exchange)
        elif exchange.key == OFFSET_FETCH.key and _is_librdkafka(connection):
            # It would never ask again (https://github.com/confluentinc/librdkafka/issues/5586).
            exchange.on_answer.append(partial(_disconnect_at, _NOT_COORDINATOR, "groups"))

    @property
    def may_restart(self) -> bool:
        """Whether the program's transactional producers survive a coordinator that is down."""
        return self._fragile_term != self._context.term

    def is_aiokafka(self, connection: Connection) -> bool:
        """Return whether a connection has aiokafka's default client id, or that of its member."""
        if connection.software:
            return False
        return connection.client_id.startswith("aiokafka") or any(
            member.connection.client_id == connection.client_id and is_aiokafka_member(member)
            for member in self._members.connected()
        )

    def _until_stable(self, exchange: Exchange) -> Callable[[], bool]:
        """aiokafka cannot ask for stable offsets (KIP-447), so it may repeat a transaction."""
        is_late = self._context.after(_MARKER_SECONDS)

        def is_stable(group: OffsetFetchGroup) -> bool:
            coordinator = exchange.broker.groups.find(group.group_id)
            if not isinstance(coordinator, PartitionCoordinator):
                return True
            offsets = coordinator.fetch_offsets(group, require_stable=True).partitions
            return all(x.error_code != KafkaErrorCode.UNSTABLE_OFFSET_COMMIT for x in offsets)

        return lambda: is_late() or all(map(is_stable, exchange.message.groups))


def is_of_transaction(exchange: Exchange) -> bool:
    """Return whether a request comes from a transactional producer."""
    has_transactions = bool(getattr(exchange.message, "transactions", ()))
    return has_transactions or bool(exchange.seen.fields.get("transactional_id"))


def is_aiokafka_member(member: GroupMember | None) -> bool:
    """aiokafka sends no name of its library, and is the only such client to prefer `roundrobin`."""
    if member is None or member.connection.software:
        return False
    return member.assignor == "roundrobin" or member.connection.client_id.startswith("aiokafka")


def _is_librdkafka(connection: Connection) -> bool:
    return "rdkafka" in connection.software or connection.software.startswith("confluent-kafka")


def _disconnect_at(codes: Collection[int], field: str, exchange: Exchange) -> None:
    """Close the connection in place of an error, so that the client looks its server up again."""
    parts = getattr(exchange.response, field)
    exchange.is_dropped |= any(part.error_code in codes for part in parts)
