"""Lets a test force a rebalance, evict a group member, or have records delivered again.

The functions act directly on the state of the group's coordinator, so clients see the real event
and not only its error code.
"""

import asyncio
from collections.abc import Callable, Sequence
from typing import Any, Final

from duolog import Admin, TopicPartition
from duolog.admin import any_group
from duolog.values import OffsetSpec
from duolog_protocol.broker.group_messages import OffsetCommitPartition, OffsetCommitRequest
from duolog_protocol.errors import ConfigError, Error, broker_error
from kbroker.groups.pure.consumers.group import ConsumerGroup
from kbroker.groups.pure.coordinator import PartitionCoordinator
from kbroker.groups.pure.group import Group
from kbroker.groups.pure.shares.group import ShareGroup
from kbroker.shares.share_partitions import MOVED

from ..member import POLL_SECONDS, SERVE_SECONDS, Member, call_on, serving

_REASON: Final = "the test ordered it"
_REVOCATION_SECONDS: Final = 30.0
"""Maximum time for which the members of a group with the consumer protocol have no target."""


class GroupFaults:
    """Faults for groups of all kinds. They raise Error if the group does not exist."""

    def __init__(self, brokers: Sequence[Member], new_admin: Callable[[], Admin]) -> None:
        self._brokers = brokers
        self._new_admin = new_admin

    async def rebalance(self, group: str) -> None:
        """Begin a rebalance, as when a member comes and goes. Members learn it from heartbeats."""
        await self._in_coordinator(group, lambda _, target: rebalance(target))

    async def evict(self, group: str, member: str | None = None) -> str:
        """Remove a member as if its session had expired, and return its member id.

        The member loses its partitions, its next commit fails, and it joins again. `member` is a
        member id or a client id; None means the oldest member.
        """

        def evict_one(_: PartitionCoordinator, target: Group) -> str:
            clients = target.protocol.client_ids()
            chosen = [
                member_id
                for member_id, client_id in clients.items()
                if member in (None, member_id, client_id)
            ]
            if not chosen:
                known = ", ".join(clients) or "none"
                raise Error(
                    f"group {group!r} has no member {member or 'to evict'}; its members are {known}"
                )
            evict(target, chosen[:1])
            return chosen[0]

        return await self._in_coordinator(group, evict_one)

    async def redeliver(self, group: str, count: int | None = None) -> None:
        """Let a group get records again: all of them, or the last `count` of each partition.

        This moves the committed offsets back and evicts all members, which then join again.
        """
        if count is not None and not (isinstance(count, int) and count > 0):
            raise ConfigError("count", count, "must be a number of records, or None for all")
        await self._in_coordinator(group, lambda *_: None)
        async with self._new_admin() as admin:
            positions = await any_group.positions(admin, group)
            if not positions:
                raise Error(f"group {group!r} has no committed offsets: use wait_consumed first")
            starts = await admin.list_offsets(dict.fromkeys(positions, OffsetSpec.EARLIEST))
            offsets = {
                key: max(starts[key].offset, 0 if count is None else position - count)
                for key, position in positions.items()
            }
            if not await self._rewind(group, offsets):
                await admin.alter_share_group_offsets(group, offsets)
                for broker in serving(self._brokers).values():
                    await call_on(broker, _reload_share_partitions, broker, group)

    async def _rewind(self, group: str, offsets: dict[TopicPartition, int]) -> bool:
        """Evict and commit in one step, so that no member can join in between.

        Returns False for a share group, whose offsets the caller must reset instead.
        """
        loop = asyncio.get_running_loop()
        stored: asyncio.Future[Any] = loop.create_future()
        parts = [OffsetCommitPartition(*key, offset, -1, "") for key, offset in offsets.items()]

        def on_stored(response: Any) -> None:
            loop.call_soon_threadsafe(
                lambda: None if stored.done() else stored.set_result(response)
            )

        def rewind(coordinator: PartitionCoordinator, target: Group) -> bool:
            evict_all(target)
            if isinstance(target.protocol, ShareGroup):
                return False
            request = OffsetCommitRequest(
                group,
                generation_id=-1,
                member_id="",
                group_instance_id=None,
                retention_ms=-1,
                partitions=tuple(parts),
            )
            coordinator.commit_offsets(request, on_stored)
            return True

        if not await self._in_coordinator(group, rewind):
            return False
        for each in (await stored).partitions:
            if each.error_code:
                raise broker_error(each.error_code)
        return True

    async def _in_coordinator[T](
        self, group_id: str, change: Callable[[PartitionCoordinator, Group], T]
    ) -> T:
        def attempt(broker: Member) -> list[T]:
            coordinator = broker.groups.find(group_id)
            if not isinstance(coordinator, PartitionCoordinator):
                return []
            if group_id not in coordinator.groups:
                raise unknown
            return [change(coordinator, coordinator.groups[group_id])]

        unknown = Error(f"group {group_id!r} does not exist: use wait_members first")
        end = asyncio.get_running_loop().time() + SERVE_SECONDS
        while asyncio.get_running_loop().time() < end:
            for broker in serving(self._brokers).values():
                if not group_id or broker.groups.topic.name not in broker.control.image.topics:
                    raise unknown
                for result in await call_on(broker, attempt, broker):
                    return result
            await asyncio.sleep(POLL_SECONDS)
        raise Error(f"group {group_id!r} has no coordinator after {SERVE_SECONDS:g} s")


def _reload_share_partitions(broker: Member, group: str) -> None:
    """Let a leader read the new offsets: an evicted member keeps its share session."""
    for each in list(broker.shares.partitions.by_group.get(group, {}).values()):
        each.close(MOVED)


def evict(group: Group, member_ids: Sequence[str]) -> None:
    """Remove members. Call this on the coordinator's loop."""
    group.protocol.evict(member_ids, _REASON)


def evict_all(group: Group) -> None:
    """Remove all members, including those about to join. Call this on the coordinator's loop."""
    group.protocol.forget_pending_members()
    evict(group, list(group.protocol.client_ids()))


def rebalance(group: Group) -> None:
    """Begin a rebalance. Call this on the loop of the coordinator. Raises Error."""
    if group.is_empty:
        raise Error(f"group {group.group_id!r} has no members: use wait_members first")

    if isinstance(group.protocol, ConsumerGroup):
        deadline = asyncio.get_running_loop().time() + _REVOCATION_SECONDS
        _revoke_all(group.protocol, deadline)
    else:
        group.protocol.begin_rebalance(_REASON)


def _revoke_all(group: ConsumerGroup, deadline: float) -> None:
    """Take the partitions away and give them back: a new epoch alone would change nothing."""
    loop = asyncio.get_running_loop()
    if not _is_alive(group):
        return

    # librdkafka never confirms the revocation of partitions that it hasn't taken yet.
    if any(member.is_taking for member in group.members.values()) and loop.time() < deadline:
        loop.call_later(5 * POLL_SECONDS, _revoke_all, group, deadline)
        return

    def give_back(epoch: int) -> None:
        if _is_alive(group) and group.epoch == epoch:
            if group.owners and loop.time() < deadline:
                loop.call_later(5 * POLL_SECONDS, give_back, epoch)
            else:
                group.raise_epoch(_REASON)

    group.revoke_all(_REASON)
    give_back(group.epoch)


def _is_alive(group: ConsumerGroup) -> bool:
    """Return whether the group has members, and has changed neither its type nor coordinator."""
    return not group.is_empty and not group.is_abandoned
