"""A fault of chaos mode: an extra member joins the tested consumer group for a while, then leaves.

The group uses the classic protocol, so its leader, which is a consumer of the tested program,
assigns some partitions to the extra member. The extra member reads no record and commits nothing,
so the tested program still gets all records in the end. The code of the extra member runs inside
the broker that coordinates the group, on that broker's event loop.
"""

import asyncio
from collections.abc import Callable
from typing import Any, Final

from duolog_protocol.broker.classic_subscriptions import (
    PROTOCOL_TYPE,
    Subscription,
    encode_subscription,
)
from duolog_protocol.broker.group_messages import (
    HeartbeatRequest,
    JoinGroupProtocol,
    JoinGroupRequest,
    SyncGroupRequest,
)
from duolog_protocol.error_codes import KafkaErrorCode
from kbroker.groups.pure.classic.members import ClientIdentity
from kbroker.groups.pure.coordinator import PartitionCoordinator

from ..faults.group_faults import evict
from ..member import CHAOS_CLIENT_ID
from ..observation.members import GroupMember, partitions_of
from .context import ChaosContext

_CLIENT: Final = ClientIdentity(f"0-{CHAOS_CLIENT_ID}", "/127.0.0.1")
"""Assignors sort members by their ids, so this one also gets a single partition."""
_ASSIGNORS: Final = ("range", "roundrobin", "RoundRobinAssigner", "cooperative-sticky")
"""Those that need no data of their own in a subscription."""
_TIMEOUT_MS: Final = 10_000
_MAX_SECONDS: Final = 10.0
_HOLD_SECONDS: Final = 1.0
_HEARTBEAT_SECONDS: Final = 0.02
_REBALANCING: Final = KafkaErrorCode.REBALANCE_IN_PROGRESS


def can_join(member: GroupMember) -> bool:
    """Return whether the group of a member would accept the second member."""
    return bool(member.topics) and member.assignor in _ASSIGNORS


class SecondMember:
    """Lives for one visit to a group."""

    def __init__(
        self, context: ChaosContext, coordinator: PartitionCoordinator, like: GroupMember
    ) -> None:
        self._context = context
        self._coordinator = coordinator
        self._like = like
        self._member_id = ""
        self._is_over = context.after(_MAX_SECONDS)

    def start(self) -> asyncio.Task[None]:
        """Begin the rebalance at once, and return the task that continues until the leave."""
        return asyncio.create_task(self._run(self._join()))

    def _join(self) -> asyncio.Future[Any]:
        like = self._like
        subscription = encode_subscription(Subscription(tuple(sorted(like.topics or ()))))
        request = JoinGroupRequest(
            group_id=like.group_id,
            session_timeout_ms=_TIMEOUT_MS,
            rebalance_timeout_ms=_TIMEOUT_MS,
            member_id=self._member_id,
            group_instance_id=None,
            protocol_type=PROTOCOL_TYPE,
            protocols=(JoinGroupProtocol(like.assignor, subscription),),
            reason=None,
            is_member_id_required=not self._member_id,
            can_skip_assignment=False,
        )
        joined = _reply_to(lambda reply: self._coordinator.join(request, _CLIENT, reply))
        if not self._member_id and joined.done() and joined.result().member_id:
            self._member_id = joined.result().member_id
            return self._join()
        return joined

    async def _run(self, joined: asyncio.Future[Any]) -> None:
        try:
            while await self._stay(joined):
                joined = self._join()
        finally:
            group = self._coordinator.groups.get(self._like.group_id)
            if group is not None and self._member_id:
                evict(group, [self._member_id])

    async def _stay(self, joined: asyncio.Future[Any]) -> bool:
        """Take part in one generation. Returns whether the member must join again."""
        response = await self._result(joined)
        if response is None or response.error_code or response.leader == response.member_id:
            return False  # a leader would have to assign the partitions
        self._member_id = response.member_id
        key = self._like.group_id, response.generation_id, self._member_id, None
        request = SyncGroupRequest(*key, PROTOCOL_TYPE, response.protocol_name, ())
        synced = await self._result(_reply_to(lambda reply: self._coordinator.sync(request, reply)))
        if synced is None or synced.error_code:
            return synced is not None and synced.error_code == _REBALANCING
        # Cooperative members give partitions up in one generation, and pass them on in the next.
        is_waiting = self._like.is_cooperative and not partitions_of(bytes(synced.assignment))
        has_held = self._context.after(_HOLD_SECONDS * (2 if is_waiting else 1))
        while not (has_held() or self._is_over()):
            if code := self._coordinator.heartbeat(HeartbeatRequest(*key)):
                return code == _REBALANCING
            await asyncio.sleep(_HEARTBEAT_SECONDS)
        return False

    async def _result(self, reply: asyncio.Future[Any]) -> Any:
        while not (reply.done() or self._is_over()):
            await asyncio.wait([reply], timeout=_HEARTBEAT_SECONDS)
        return reply.result() if reply.done() else None


def _reply_to(send: Callable[[Callable[[Any], None]], None]) -> asyncio.Future[Any]:
    reply: asyncio.Future[Any] = asyncio.get_running_loop().create_future()
    send(lambda response: None if reply.done() else reply.set_result(response))
    return reply
