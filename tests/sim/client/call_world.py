"""Random sequences of a consumer's public calls on a healthy broker, compared with a small model.

A second member comes and goes, and a transactional producer writes records and commits offsets.

    Assignment  the consumer reads exactly the partitions that the program has chosen
    Position    only a read, a seek or an abort moves a position, and a rebalance never forward
    Paused      a paused partition returns no records
    Committed   `commit` stores the positions, and automatic commits store the finished records
    Prompt      no call waits for the program's own records

The model allows what "Change partitions and positions" in the consumer reference describes.
"""

import contextlib
import logging
import random
from collections.abc import Sequence
from dataclasses import dataclass, field
from typing import Any, Final
from unittest import mock

from duolog import (
    CommitFailedError,
    Consumer,
    NewTopic,
    TopicPartition,
    TransactionAbortedError,
)
from duolog_cluster.sim import SimCluster
from tests.sim.cluster.history import History
from tests.sim.cluster.request_world import BROKER_SETTINGS, RequestWorld
from tests.sim.cluster.transaction_ledger import require
from tests.sim.session_limits import drawn_session_limits

from .program_world import GROUPS

PARTITIONS: Final = (TopicPartition("a", 0), TopicPartition("a", 1), TopicPartition("b", 0))
WEIGHTS: Final = {
    "subscribe": 4,
    "assign": 4,
    "unsubscribe": 1,
    "resubscribe": 2,
    "read": 7,
    "seek": 4,
    "seek_to_edge": 5,
    "seek_to_committed": 3,
    "pause": 2,
    "resume": 1,
    "commit": 4,
    "settle": 2,
    "write": 2,
    "transaction": 2,
    "toggle_neighbour": 2,
    "restart": 1,
}
PROMPT_MS: Final = 2_500
"""A rebalance with a second member takes less, and its wait for a record in progress more."""
SETTLE_SECONDS: Final = 5


@dataclass
class Expected:
    """What the model knows of one partition."""

    end: int = 0
    visible: list[int] = field(default_factory=list)
    """The offsets of the committed records."""
    position: int | None = None
    """None until the program has moved it or seen it."""
    unfinished: int | None = None
    """The offset of the record in progress."""
    earlier: set[int] = field(default_factory=set)
    """The positions so far. Without a commit, a returning partition may continue at one."""
    is_sought: bool = False
    was_read: bool = False
    """The partition has returned a record that no commit covers yet."""
    is_paused: bool | None = False
    """None if a rebalance may have ended the pause."""
    may_restart: bool = False
    """The partition may have been given up since its position was checked."""
    must_restart: bool = False
    is_in_progress: bool = False
    """No call since the read of `unfinished` can have finished it or moved the position."""

    def move(self, position: int, *, is_sought: bool) -> None:
        self.position, self.is_sought = position, is_sought
        self.earlier.add(position)
        self.must_restart = False

    def finished(self) -> set[int | None]:
        """Return the offsets that an automatic commit may have stored."""
        if self.unfinished is None or self.position is None:
            return {self.position}
        return {self.position, min(self.position, self.unfinished)}


class CallWorld(History):
    """One seeded sequence of calls. With `steps`, the seed only chooses settings and arguments."""

    def __init__(self, seed: int, steps: Sequence[str] = ()) -> None:
        super().__init__(seed)
        self._seed = seed
        self._steps = steps
        self.rng = rng = random.Random(f"{seed} calls")
        self.scheduler = self.world.scheduler
        self.cluster = SimCluster(
            self.world,
            zk=1,
            brokers=1,
            zk_settings={"preallocate_bytes": 4096},
            broker_settings={
                **BROKER_SETTINGS,
                "group_initial_rebalance_delay_ms": 0,
                "group_consumer_heartbeat_interval_ms": 500,
                "group_consumer_min_heartbeat_interval_ms": 500,
            },
        )
        self._has_group = rng.random() < 0.9
        self._is_automatic = self._has_group and rng.random() < 0.5
        self._is_latest = rng.random() < 0.3
        self._member_settings = {
            **rng.choice(GROUPS),
            "group_id": "g",
            "heartbeat_interval_ms": 500,
            "session_timeout_ms": 3_000,
            "fetch_max_wait_ms": 5_000,
        }
        self._model = {tp: Expected() for tp in PARTITIONS}
        self._topics: set[str] = set()
        self._chosen: set[TopicPartition] = set()
        """The assigned partitions, or all those of the subscribed topics."""
        self._neighbour: Consumer | None = None
        self._was_shared = False
        """The group has had a second member since the last comparison."""
        self._uncommitted: set[TopicPartition] = set()
        """The partitions with returned records that no commit is known to cover."""
        self._may_be_unsaved = False
        """Such a partition may have been given up, which the next `commit` may report."""

    def simulate(self) -> None:
        """Run the sequence. Raises Violation."""
        without_log = mock.patch.object(logging.getLogger("duolog"), "disabled", True)
        with without_log, drawn_session_limits(self._seed), self.opened():
            self.run_steps(self._history)

    run = RequestWorld.run

    async def _history(self) -> None:
        cluster, rng = self.cluster, self.rng
        async with cluster, cluster.admin() as self._admin:
            await self.world.sleep(0.1)
            await self._admin.create_topics([NewTopic("a", 2, 1), NewTopic("b", 1, 1)])
            async with cluster.producer(transactional_id="p") as self._producer:
                await self._store(PARTITIONS * 6, is_committed=True)
                await self._start()
                drawn = rng.choices(list(WEIGHTS), list(WEIGHTS.values()), k=rng.randint(5, 14))
                for name in self._steps or drawn:
                    await getattr(self, f"_{name}")()
                await self._settle()
                await self._stop()
                if self._neighbour is not None:
                    await self._neighbour.stop()

    async def _call(self, name: str, *arguments: Any, **keywords: Any) -> Any:
        self.note(name, *arguments)
        for each in self._model.values() if name not in ("stop", "pause", "resume") else ():
            each.is_in_progress = False
        began_ms = self.world.elapsed_ms
        result = getattr(self._consumer, name)(*arguments, **keywords)
        if hasattr(result, "__await__"):
            result = await result
        require(self.world.elapsed_ms - began_ms < PROMPT_MS, "Prompt", name)
        return result

    async def _stored(self) -> dict[TopicPartition, int]:
        offsets = await self._admin.list_consumer_group_offsets("g")
        return {tp: each.offset for tp, each in offsets.items()}

    def _pick(self) -> TopicPartition | None:
        """Return a partition that the consumer has and will keep, unless the group moves it."""
        candidates = sorted(self._consumer.assignment() & self._chosen)
        return self.rng.choice(candidates) if candidates else None

    # ---- the start and the stop -----------------------------------------------------------------

    async def _start(self) -> None:
        self._topics = set(self.rng.choice(["", "a", "ab"]))
        self._chosen = {tp for tp in PARTITIONS if tp.topic in self._topics}
        self._consumer = Consumer(
            *sorted(self._topics),
            **self.cluster._kafka_client_settings(),
            **(self._member_settings if self._has_group else {}),
            enable_auto_commit=self._is_automatic,
            auto_commit_interval_ms=1_000,
            auto_offset_reset="latest" if self._is_latest else "earliest",
            isolation_level="read_committed",
        )
        self.note("new", self._topics, self._member_settings, self._is_automatic, self._is_latest)
        if self.rng.random() < 0.5:
            await self.rng.choice([self._assign, self._subscribe])()
        await self._consumer.start()

    async def _stop(self) -> None:
        await self._call("stop")
        self._uncommitted, self._may_be_unsaved = set(), False
        if self._is_automatic:
            await self._check_stored(self._chosen, is_exact=False)
            stored = await self._stored()
            for tp in self._chosen:
                each = self._model[tp]
                if each.is_in_progress:  # a stop finishes nothing
                    require(stored.get(tp, 0) <= each.unfinished, "Committed", (tp, stored, each))
        for each in self._model.values():
            each.position = each.unfinished = None
            each.is_sought = each.is_paused = each.is_in_progress = False

    async def _restart(self) -> None:
        await self._settle()
        await self._stop()
        await self._start()

    # ---- where the partitions come from ---------------------------------------------------------

    def _choose(self, topics: set[str], chosen: set[TopicPartition]) -> None:
        """Record a new choice of the program."""
        keeps_positions = not self._has_group or bool(topics) == bool(self._topics)
        kept = self._chosen & chosen if keeps_positions else set()
        self._may_be_unsaved |= bool(self._uncommitted - kept)
        for tp in self._chosen - kept:
            each = self._model[tp]
            if not self._topics and not each.was_read:  # only finished records are committed
                each.position = None
            each.is_sought = each.was_read = False
            each.may_restart = each.must_restart = True
            each.is_paused = None if self._has_group and self._topics else False
        self._topics, self._chosen = topics, chosen
        self._on_rebalance()

    def _on_rebalance(self) -> None:
        for tp in self._chosen if self._has_group and self._topics else ():
            each = self._model[tp]
            each.may_restart = True
            self._may_be_unsaved |= tp in self._uncommitted
            each.is_paused = each.is_paused and None

    async def _subscribe(self, topics: set[str] | None = None) -> None:
        topics = topics or set(self.rng.choice(["a", "b", "ab"]))
        if self._has_group and self.rng.random() < 0.2:
            await self._call("subscribe", (), f"[{''.join(sorted(topics))}]$")
        else:
            await self._call("subscribe", sorted(topics))
        self._choose(topics, {tp for tp in PARTITIONS if tp.topic in topics})

    async def _assign(self, chosen: set[TopicPartition] | None = None) -> None:
        if self._neighbour is not None:  # the group would refuse the commits
            await self._subscribe()
            return
        if self._has_group and self._topics:
            await self._unsubscribe()
        chosen = chosen or set(self.rng.sample(PARTITIONS, self.rng.randint(1, 2)))
        await self._call("assign", sorted(chosen))
        self._choose(set(), chosen)
        require(self._consumer.assignment() == chosen, "Assignment", self._consumer.assignment())

    async def _unsubscribe(self) -> None:
        await self._call("unsubscribe")
        self._choose(set(), set())

    async def _resubscribe(self) -> None:
        topics, chosen = self._topics, self._chosen
        await self._unsubscribe()
        await (self._subscribe(topics) if topics else self._assign(chosen))

    async def _toggle_neighbour(self) -> None:
        """Let a member join that reads nothing, or let it leave."""
        if self._neighbour is not None:
            self.note("neighbour leaves")
            await self._neighbour.stop()
            self._neighbour = None
        elif self._has_group and self._topics:
            await self._settle()
            self.note("neighbour joins")
            for each in self._model.values():
                each.is_in_progress = False
            self._was_shared = True
            quiet = {"enable_auto_commit": False, "auto_offset_reset": "earliest"}
            self._neighbour = self.cluster.consumer(**self._member_settings, **quiet)
            self._neighbour.subscribe("a")
            await self._neighbour.start(timeout=self.rng.choice([0.2, 10]))
        self._on_rebalance()

    # ---- positions ------------------------------------------------------------------------------

    async def _seek(self) -> None:
        if tp := self._pick():
            offset = self.rng.randint(0, self._model[tp].end)
            await self._call("seek", tp, offset)
            self._model[tp].move(offset, is_sought=True)

    async def _seek_to(self, name: str) -> list[TopicPartition]:
        """Move one partition or all, and return those that have moved."""
        tp = self._pick() if self.rng.random() < 0.4 else None
        if not self._chosen:
            return []
        try:
            await self._call(name, *filter(None, [tp]))
        except ValueError:  # a rebalance has taken the partition during the call
            await self._settle(may_have_moved=True)
            return []
        if tp and self._was_shared and tp not in self._consumer.assignment():
            # The same, but the seek is lost only if the neighbour gets the partition.
            await self._settle(may_have_moved=True)
            return []
        if tp is None and not self._was_shared:
            return sorted(self._chosen)
        return [tp] if tp else sorted(self._consumer.assignment() & self._chosen)

    async def _seek_to_edge(self) -> None:
        name = self.rng.choice(["seek_to_beginning", "seek_to_beginning", "seek_to_end"])
        for tp in await self._seek_to(name):
            each = self._model[tp]
            each.move(each.end if name == "seek_to_end" else 0, is_sought=True)

    async def _seek_to_committed(self) -> None:
        if not self._has_group or self._is_automatic:  # a commit could come at any moment
            return
        await self._settle()
        stored = await self._stored()
        for tp in await self._seek_to("seek_to_committed"):
            each, position = self._model[tp], await self._consumer.position(tp)
            if tp in stored or not self._is_latest:
                require(position == stored.get(tp, 0), "Position", (tp, position, stored))
            else:
                require(position <= each.position, "Position", (tp, position, each))
            each.move(position, is_sought=True)

    async def _pause(self) -> None:
        if tp := self._pick():
            await self._call("pause", tp)
            is_at_risk = self._model[tp].may_restart and self._was_shared
            self._model[tp].is_paused = None if is_at_risk else True

    async def _resume(self) -> None:
        for tp in sorted(self._consumer.paused()):
            await self._call("resume", tp)
            self._model[tp].is_paused = False

    # ---- records and commits --------------------------------------------------------------------

    async def _read(self) -> None:
        await self._settle()
        if not self._chosen:
            return
        batches = await self._call("getmany", timeout_ms=200, max_records=1)
        for each in self._model.values():
            each.unfinished = None
        for tp in self._consumer.assignment():
            each = self._model[tp]
            ahead = [offset for offset in each.visible if offset >= each.position]
            if tp in batches:
                offset = batches[tp][0].offset
                self.note("got", tp, offset)
                self._uncommitted.add(tp)
                require(not each.is_paused, "Paused", tp)
                require([offset] == ahead[:1], "Position", (tp, offset, each))
                each.unfinished, each.was_read = offset, True
                each.is_in_progress = self._neighbour is None and offset >= max(each.earlier)
                each.move(offset + 1, is_sought=False)
                ahead.pop(0)
            require(batches or each.is_paused or not ahead, "Position", (tp, "no record", each))

            # Markers and aborted records are passed without a record.
            position = await self._consumer.position(tp)
            require(each.position <= position <= [*ahead, each.end][0], "Position", (tp, position))
            each.move(position, is_sought=each.is_sought)

    async def _store(self, partitions: Any, *, is_committed: bool) -> None:
        for tp in partitions if self._is_latest else ():
            self._model[tp].earlier.add(self._model[tp].end)
        with contextlib.suppress(KeyError):
            async with self._producer.transaction():
                for tp in partitions:
                    each = self._model[tp]
                    await self._producer.send_and_wait(tp.topic, b"", partition=tp.partition)
                    each.visible += [each.end] * is_committed
                    each.end += 1
                if not is_committed:
                    raise KeyError
        for tp in set(partitions):
            self._model[tp].end += 1  # the marker
        await self.world.sleep(0.1)

    async def _write(self) -> None:
        await self._settle()  # with "latest", the time of the look-up decides
        self.note("write")
        await self._store([self.rng.choice(PARTITIONS)] * 2, is_committed=self.rng.random() < 0.7)

    async def _commit(self) -> None:
        if not self._has_group or not self._chosen:
            return
        certain = {tp for tp in self._chosen if self._model[tp].is_sought}
        certain |= {tp for tp in self._chosen if not self._model[tp].may_restart}
        try:
            await self._call("commit")
        except CommitFailedError:
            may_restart = any(each.may_restart for each in self._model.values())
            require(may_restart or self._may_be_unsaved, "Committed", "refused")
            self._may_be_unsaved = may_restart
            return
        self._uncommitted.clear()
        for each in self._model.values():
            each.was_read = False
        if not self._was_shared:
            await self._check_stored(certain, is_exact=True)

    async def _check_stored(self, partitions: set[TopicPartition], *, is_exact: bool) -> None:
        stored = await self._stored()
        for tp in partitions:
            each = self._model[tp]
            allowed = {each.position} if is_exact else each.finished()
            is_right = each.position is None or stored.get(tp) in allowed
            require(is_right, "Committed", (tp, stored.get(tp), each))

    async def _transaction(self) -> None:
        """Read a record in a transaction, which commits its offset or lets it come again."""
        if not self._has_group or self._is_automatic or not self._chosen:
            return
        await self._read()
        read = [tp for tp, each in self._model.items() if each.unfinished is not None]
        self.note("transaction", is_committed := self.rng.random() < 0.5)
        try:
            async with self._producer.transaction(self._consumer):
                if not is_committed:
                    raise KeyError
        except KeyError, TransactionAbortedError:
            for tp in self._consumer.assignment():
                each, position = self._model[tp], await self._consumer.position(tp)
                limit = each.unfinished if tp in read else each.position
                require(position <= limit, "Position", (tp, position, each))
                each.move(position, is_sought=each.is_sought)
        else:
            await self.world.sleep(0.1)
            await self._check_stored(set(read), is_exact=True)

    # ---- the comparison -------------------------------------------------------------------------

    async def _settle(self, *, may_have_moved: bool = False) -> None:
        """Give rebalances and automatic commits their time, and compare all partitions."""
        self.note("settle")
        await self.world.sleep(SETTLE_SECONDS)
        assigned, stored = self._consumer.assignment(), await self._stored()
        others = self._neighbour.assignment() if self._neighbour else set()
        require(assigned == self._chosen - others, "Assignment", (assigned, self._chosen, others))

        for tp in PARTITIONS:
            each = self._model[tp]
            if self._is_automatic and not may_have_moved:
                await self._check_stored({tp}, is_exact=False)
            if tp in assigned:
                position = await self._consumer.position(tp)
                is_allowed = may_have_moved or position in self._allowed(each, stored.get(tp))
                require(is_allowed, "Position", (tp, position, stored.get(tp), each))
                is_paused = tp in self._consumer.paused()
                require(each.is_paused in (None, is_paused), "Paused", (tp, each))
                is_sought = each.is_sought and position == each.position and not may_have_moved
                each.move(position, is_sought=is_sought)
                each.is_paused = is_paused
            else:
                each.position, each.is_sought, each.is_paused = None, False, False
            each.may_restart = each.must_restart = False
            has_record = tp in assigned and each.unfinished is not None
            each.was_read = has_record and stored.get(tp) != each.position
        self._was_shared = self._neighbour is not None

    def _allowed(self, each: Expected, stored: int | None) -> set[int | None]:
        """Return the positions that a partition may have now."""
        is_kept = each.is_sought and not self._was_shared
        if each.position is not None and (is_kept or not each.may_restart):
            return {each.position}
        allowed = set() if each.must_restart and not self._is_automatic else each.finished()
        if self._is_automatic and each.unfinished is not None:
            # The reader still has its record, so a partition that returns continues behind it.
            allowed |= {offset for offset in each.earlier if offset > each.unfinished}
        if stored is not None:
            return allowed | {stored}
        first = each.end if self._is_latest else 0
        return allowed | {first} | (each.earlier if self._has_group else set())
