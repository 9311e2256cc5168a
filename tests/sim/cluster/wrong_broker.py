"""The slips in which one broker has a wrong default, clock or advertised port.

OthersUnharmed   every replica keeps every record, and every partition accepts a write
HealthIsTrue     `health` names the cause, and is silent after the correction
SpaceIsFreed     retention then deletes segments on all brokers, also while that one is down
"""

from collections.abc import Iterator
from contextlib import suppress
from itertools import product
from typing import TYPE_CHECKING

from duolog import Admin, Error, NewTopic, TopicPartition
from duolog_cluster.operations.cluster_state import read_state
from tests.sim.violation import Violation

from .clients import CONNECTION
from .slip_table import Slip

if TYPE_CHECKING:
    from .slip_stage import SlipStage

DAY_MS = 86_400_000
KEY = TopicPartition("plain", 0)
DEFAULTS = {
    "short-retention": ("log_retention_ms", 1_000),
    "endless-retention": ("log_retention_ms", -1),
    "small-retention": ("log_retention_bytes", 1),
    "compaction": ("log_cleanup_policy", "compact"),
}
CLOCKS = {"clock-ahead": 30 * DAY_MS, "clock-behind": -30 * DAY_MS}
ACTIONS = (*DEFAULTS, *CLOCKS, "closed-port")


def wrong_broker_slips(stage: SlipStage) -> Iterator[Slip]:
    for action, role, member in product(
        ACTIONS, ("as leader", "as follower"), stage.cluster.brokers
    ):
        for is_running in (False, True) if action in CLOCKS else (False,):
            yield Slip(action, role, (member.name,), is_running)


class WrongBroker:
    """Plays one slip, with a further topic that has the default retention of a week."""

    def __init__(self, stage: SlipStage, slip: Slip) -> None:
        self._stage, self._slip = stage, slip
        self._victim = stage.members[slip.servers[0]]
        self._id = self._victim.settings["broker_id"]
        self._others = [each for each in stage.brokers if each != self._id]

    async def play(self) -> None:
        stage, action = self._stage, self._slip.action
        stage.cluster.broker_settings.update(offsets_retention_check_interval_ms=500)
        for member in stage.cluster.brokers if action == "closed-port" else ():
            both = f"OUTER://{member.address},INNER://{member.machine.ip}:9093"
            member.settings.update(listeners=both, inter_broker_listener_name="INNER")
            await self._restart(member)
        leading = [self._id, *self._others]
        replicas = leading if self._slip.path == "as leader" else leading[::-1]
        async with stage.cluster.admin(**CONNECTION) as admin:
            settings = {"segment.bytes": 300, "min.insync.replicas": 2}
            await admin.create_topics(
                [NewTopic(x, -1, -1, {0: replicas}, settings) for x in ("plain", "brief")]
            )
            values = await self._write("plain", age_days=2)
            await admin.alter_consumer_group_offsets("idle", {KEY: 3})
            right = dict(self._victim.settings)
            cause = await self._make_wrong()
            await self._check(admin, values, cause)
            self._victim.settings, self._victim.machine.clock.wall_offset_ms = right, 0
            if not self._slip.is_running:
                await self._restart(self._victim)
            await admin.alter_partition_reassignments({KEY: leading})
            await self._check(admin, values, "")
        await self._check_space(leading)
        await stage.stop_and_wait(self._victim)
        await self._check_space(self._others)

    async def _make_wrong(self) -> str:
        """Return the words that `health` must print."""
        victim, action, cause = self._victim, self._slip.action, "its clock is 43200 minutes"
        victim.machine.clock.wall_offset_ms = CLOCKS.get(action, 0)
        if action in DEFAULTS:
            name, value = DEFAULTS[action]
            victim.settings[name], cause = value, f"{name.replace('_', '.')}={value}"
        elif action not in CLOCKS:
            victim.settings["advertised_listeners"] = victim.settings["listeners"][:-1] + "4"
            cause = f"cannot reach broker {self._id}"
        if not self._slip.is_running:
            await self._restart(victim)
        return cause

    async def _restart(self, member) -> None:
        await self._stage.stop_and_wait(member)
        self._stage.start(member)
        await self._stage.cluster.until_registered(member)
        await self._stage.world.sleep(1)

    async def _write(self, topic: str, age_days: int) -> list[bytes]:
        now_ms = self._stage.world.home.clock.wall_ms()
        values = [b"<%d %d>" % (now_ms, each) for each in range(8)]
        async with self._stage.cluster.producer(
            **CONNECTION, acks="all", delivery_timeout_ms=3_000
        ) as producer:
            for each in values:
                await producer.send_and_wait(
                    topic, each, key=b"one", timestamp_ms=now_ms - age_days * DAY_MS
                )
        return values

    def _stored_count(self, broker_id: int, values: list[bytes]) -> int:
        files = self._stage.brokers[broker_id].machine.disk.contents()
        stored = b"".join(data for path, data in files.items() if path.endswith(".log"))
        return sum(each in stored for each in values)

    async def _check(self, admin: Admin, values: list[bytes], cause: str) -> None:
        stage = self._stage
        with suppress(Error):
            await admin.elect_leaders()
        await stage.world.sleep(2)
        leads = not cause or (self._slip.path == "as leader" and "reach" not in cause)
        if stage.replica(self._id, KEY).state.is_leader != leads:
            raise Violation(f"OthersUnharmed: that the broker leads should be {leads}")
        values += await self._write("plain", age_days=2)
        stage.custody.check()
        if harmed := [x for x in stage.brokers if self._stored_count(x, values) < len(values)]:
            raise Violation(f"OthersUnharmed: the brokers {harmed} have deleted records")
        if not await admin.list_consumer_group_offsets("idle"):
            raise Violation("OthersUnharmed: the offset of a group has expired")
        state = await read_state(admin, 2)
        text = "; ".join([*state.problems(), *state.warnings()])
        if cause not in text or (text and not cause):
            raise Violation(f"HealthIsTrue: {cause!r} is expected, but it says {text!r}")

    async def _check_space(self, running: list[int]) -> None:
        values = await self._write("brief", age_days=8)
        await self._stage.world.sleep(2.5)
        if keeping := [each for each in running if self._stored_count(each, values)]:
            raise Violation(f"SpaceIsFreed: the brokers {keeping} of {running} keep old records")
