"""Works out which connection to a test broker belongs to which member of a consumer group.

A Fetch request names no group, and many clients have the same default client id. This module
therefore looks at the partitions that a connection begins to fetch. It attributes the connection to
the member to which those partitions are assigned. The threads of all brokers use this module at
once.
"""

import asyncio
from collections.abc import Callable
from functools import partial
from threading import RLock
from typing import Final

from duolog_protocol.broker.broker_messages import FETCH
from duolog_protocol.broker.classic_subscriptions import (
    PROTOCOL_TYPE,
    decode_assignment,
    decode_subscription,
)
from duolog_protocol.broker.consumer_group_messages import CONSUMER_GROUP_HEARTBEAT
from duolog_protocol.broker.group_messages import HEARTBEAT, JOIN_GROUP, LEAVE_GROUP, SYNC_GROUP
from duolog_protocol.errors import Error

from ..faults.exchange import Connection, Exchange, Partition

_USUAL_INTERVAL_S: Final = 3.0


class GroupMember:
    """A member from one assignment until it joins again or leaves."""

    def __init__(self, exchange: Exchange, member_id: str) -> None:
        self.group_id: str = exchange.message.group_id
        self.member_id = member_id
        self.connection = exchange.connection
        """Its connection to the coordinator."""
        fields = exchange.seen.fields
        self.is_static = bool(fields.get("group_instance_id") or fields.get("instance_id"))
        self.is_current = True
        self.is_cooperative = False
        self.is_streams = False
        """Whether it is a thread of Kafka Streams, which stays in its group when it closes."""
        self.assignor = ""
        self.topics: frozenset[str] | None = None
        """The subscription of a classic member."""
        self.assignment = b""
        self.partitions: frozenset[Partition] = frozenset()
        self.readers: dict[Partition, Connection] = {}
        self.heard_s = asyncio.get_running_loop().time()
        """Time of its last heartbeat."""
        self.interval_s = _USUAL_INTERVAL_S


class ObservedConsumers:
    """Watches the requests of the program, also while chaos is off."""

    def __init__(self) -> None:
        self._lock = RLock()
        self._current: dict[tuple[str, str], GroupMember] = {}
        self._joined: dict[tuple[str, str], tuple[str, frozenset[str]]] = {}
        """Assignor and subscription of the consumers that have no assignment yet."""
        self._connections: dict[tuple[str, str], Connection] = {}
        """Of all members, also during a rebalance."""
        self._reading: dict[Connection, GroupMember | None] = {}
        self._delivered: dict[tuple[str, Partition], int] = {}
        self._hooks: dict[int, Callable[[Exchange], None]] = {
            JOIN_GROUP.key: self._on_join,
            SYNC_GROUP.key: lambda exchange: exchange.on_answer.append(self._on_synced),
            HEARTBEAT.key: self._on_heartbeat,
            CONSUMER_GROUP_HEARTBEAT.key: self._on_consumer_heartbeat,
            LEAVE_GROUP.key: self._on_leave,
            FETCH.key: self._on_fetch,
        }

    def on_request(self, exchange: Exchange) -> None:
        """Examine a request, and later its response."""
        if (hook := self._hooks.get(exchange.key)) is not None:
            with self._lock:
                fields = exchange.seen.fields
                if fields.get("member_id"):
                    self._connections[fields["group_id"], fields["member_id"]] = exchange.connection
                hook(exchange)

    def find(self, group_id: str, member_id: str) -> GroupMember | None:
        """Return a member that has an assignment."""
        return self._current.get((group_id, member_id))

    def reading(self, connection: Connection) -> GroupMember | None:
        """Return the member that fetches on a connection, or did so last."""
        return self._reading.get(connection)

    def delivered_end(self, member: GroupMember, partition: Partition) -> int:
        """Return the offset after the last record that the member's group has received, or -1."""
        return self._delivered.get((member.group_id, partition), -1)

    def assignments(self, group_id: str) -> dict[str, bytes]:
        """Return the assignments of a classic group, by member id."""
        return {each.member_id: each.assignment for each in self._of_group(group_id)}

    def rotated(self, group_id: str) -> dict[str, bytes] | None:
        """Return the assignments passed on by one member; None unless all can take each one."""
        members = self._of_group(group_id)
        subscriptions = {each.topics for each in members}
        if len(members) < 2 or len(subscriptions) > 1 or None in subscriptions:
            return None
        if members[0].is_streams:  # its assignments name the tasks and stores of one process
            return None
        return {each.member_id: members[at - 1].assignment for at, each in enumerate(members)}

    def connected(self) -> list[GroupMember]:
        """Return the members that have an assignment and a connection."""
        with self._lock:
            return [each for each in self._current.values() if not each.connection.link.closed]

    def forget_deliveries(self) -> None:
        """Forget which records the groups have received."""
        self._delivered.clear()

    def take_disconnected(self) -> list[tuple[str, str]]:
        """Forget the members without a connection, and return their groups and ids."""
        with self._lock:
            found = [key for key, each in self._connections.items() if each.link.closed]
            for each in found:
                self._forget(*each)
            return found

    def _of_group(self, group_id: str) -> list[GroupMember]:
        with self._lock:
            return [each for each in self._current.values() if each.group_id == group_id]

    def _end(self, group_id: str, member_id: str) -> None:
        if (member := self._current.pop((group_id, member_id), None)) is not None:
            member.is_current = False

    def _forget(self, group_id: str, member_id: str) -> None:
        self._end(group_id, member_id)
        self._connections.pop((group_id, member_id), None)
        self._joined.pop((group_id, member_id), None)

    # ---- the coordinator -----------------------------------------------------------------------

    def _on_join(self, exchange: Exchange) -> None:
        message, connection = exchange.message, exchange.connection
        self._end(message.group_id, message.member_id)
        for each in self._of_group(message.group_id):  # an evicted member returns without its id
            if each.connection is connection or each.connection.link.closed:
                self._end(each.group_id, each.member_id)
        if message.protocol_type == PROTOCOL_TYPE and message.protocols:
            # kafka-go names version 1, but sends only the fields of version 0.
            metadata = b"\0\0" + bytes(message.protocols[0].metadata[2:])
            try:
                topics = frozenset(decode_subscription(metadata).topics)
            except Error, ValueError:
                return
            exchange.on_answer.append(partial(self._on_joined, topics))

    def _on_joined(self, topics: frozenset[str], exchange: Exchange) -> None:
        response = exchange.response
        if not response.error_code:
            key = exchange.message.group_id, response.member_id
            self._joined[key] = response.protocol_name, topics

    def _on_synced(self, exchange: Exchange) -> None:
        key = exchange.message.group_id, exchange.message.member_id
        with self._lock:
            if not exchange.response.error_code and key in self._joined:
                member = self._current[key] = GroupMember(exchange, key[1])
                assignor, member.topics = self._joined.pop(key)
                member.assignor = assignor
                member.is_cooperative = "cooperative" in assignor
                member.is_streams = assignor == "stream"
                member.assignment = bytes(exchange.response.assignment)
                member.partitions = partitions_of(member.assignment)

    def _on_heartbeat(self, exchange: Exchange) -> None:
        if member := self.find(exchange.message.group_id, exchange.message.member_id):
            now_s = asyncio.get_running_loop().time()
            # Some clients send their first heartbeat at once, which tells nothing of the interval.
            member.interval_s = max(now_s - member.heard_s, _USUAL_INTERVAL_S)
            member.heard_s, member.connection = now_s, exchange.connection

    def _on_leave(self, exchange: Exchange) -> None:
        for each in exchange.message.members:
            self._forget(exchange.message.group_id, each.member_id)

    def _on_consumer_heartbeat(self, exchange: Exchange) -> None:
        message = exchange.message
        member = self.find(message.group_id, message.member_id)
        if message.member_epoch < 0:
            self._forget(message.group_id, message.member_id)
            return
        has_given_up = member and not member.partitions and message.topic_partitions == ()
        if has_given_up or message.member_epoch == 0:
            self._end(message.group_id, message.member_id)
        exchange.on_answer.append(self._on_consumer_assigned)

    def _on_consumer_assigned(self, exchange: Exchange) -> None:
        response, name_of = exchange.response, exchange.broker.control.topic_name
        if response.error_code:
            return
        key = exchange.message.group_id, response.member_id or exchange.message.member_id
        with self._lock:
            member = self._current.setdefault(key, GroupMember(exchange, key[1]))
            member.heard_s = asyncio.get_running_loop().time()
            member.interval_s = response.heartbeat_interval_ms / 1000
            if response.assignment is not None:
                member.partitions = frozenset(
                    (name_of(each.topic_id) or "", number)
                    for each in response.assignment.topic_partitions
                    for number in each.partitions
                )

    # ---- fetches -------------------------------------------------------------------------------

    def _on_fetch(self, exchange: Exchange) -> None:
        connection = exchange.connection
        if not connection.fetched:
            return
        is_new, last = connection not in self._reading, self._reading.get(connection)
        if is_new:
            self._reading[connection] = None
            connection.on_closed[self] = lambda: self._on_closed(connection)
        elif last is None:
            return  # it has fetched without an assignment
        if last is None or not last.is_current:
            candidates = [
                each
                for each in self._current.values()
                if each.connection.client_id == connection.client_id
                and (last is None or each.group_id == last.group_id)
                and any(_is_free(each, key) for key in connection.fetched)
            ]
            if candidates:
                own = (connection, None if last is None else last.connection)
                last = self._reading[connection] = max(
                    candidates, key=lambda x: x.connection in own
                )
        if last is not None:
            last.readers.update(dict.fromkeys(connection.fetched, connection))
            exchange.on_sent.append(partial(self._on_delivered, last.group_id))

    def _on_delivered(self, group_id: str, exchange: Exchange) -> None:
        for key, offsets in exchange.fetched_ranges().items():
            known = self._delivered.get((group_id, key), 0)
            self._delivered[group_id, key] = max(known, offsets.stop)

    def _on_closed(self, connection: Connection) -> None:
        with self._lock:
            self._reading.pop(connection, None)


def _is_free(member: GroupMember, partition: Partition) -> bool:
    reader = member.readers.get(partition)
    is_read = reader is not None and not reader.link.closed and partition in reader.fetched
    return partition in member.partitions and not is_read


def partitions_of(assignment: bytes) -> frozenset[Partition]:
    """Return the partitions of a classic assignment; none if it has another format."""
    try:
        return frozenset((each[0], each[1]) for each in decode_assignment(assignment).partitions)
    except Error, ValueError:
        return frozenset()
