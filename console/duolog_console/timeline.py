"""Compares successive states of the cluster, and describes the changes as entries of a timeline.

A failover spans several readings, but has one entry, which is rewritten as the failover proceeds.
Its duration is an upper bound, since it counts from the start of the last reading without it.
"""

from __future__ import annotations

from collections import defaultdict, deque
from collections.abc import Iterator, Sequence
from typing import Final, NamedTuple

from duolog.brokers.pure.cluster_metadata import NO_LEADER, PartitionInfo
from duolog_cluster.operations.cluster_state import counted
from duolog_cluster.operations.samples import Layout
from duolog_cluster.operations.zk_words import Reach
from duolog_registry.schemas import Json

_ENTRIES: Final = 200
_STEP_DOWN_MS: Final = 30_000
"""Time after which the failover of a broker that has stayed in the cluster is over."""
_ZK_OUTAGE_MS: Final = 2000
"""Time without a quorum that is longer than an election."""
_RECONNECT_MS: Final = 20_000
"""Time after such an outage in which the sessions of running brokers can expire."""
_MERGE_MS: Final = 5000
"""Time in which the same change of further partitions extends the newest entry."""


class Reading(NamedTuple):
    """The times of day between which a state was read."""

    start_ms: int
    end_ms: int


class _Change(NamedTuple):
    name: str
    old: PartitionInfo
    new: PartitionInfo


class Timeline:
    """The entries, newest first. Each has a time, a text and a tone: good, bad, warn or info."""

    def __init__(self) -> None:
        self.entries: deque[Json] = deque(maxlen=_ENTRIES)
        self._prefix = ""
        self._names: dict[str, None] = {}
        """The partitions that follow `_prefix` in the newest entry."""

    def add(self, tone: str, text: str, now_ms: int) -> Json:
        """Add an entry, and return it."""
        self._prefix = ""
        self.entries.appendleft({"time": now_ms, "tone": tone, "text": text})
        return self.entries[0]

    def add_partitions(self, tone: str, prefix: str, names: list[str], now_ms: int) -> None:
        """Add an entry that ends with a list of partitions, or extend the newest one."""
        if prefix != self._prefix or now_ms > self.entries[0]["time"] + _MERGE_MS:
            self.add(tone, "", now_ms)
            self._prefix = prefix
            self._names = {}
        self._names |= dict.fromkeys(names)
        self.entries[0]["text"] = f"{prefix} {_listed(list(self._names), 'partition')}"


class _Failover:
    """The roles that one broker has lost, and the brokers that have taken them over."""

    def __init__(self, broker_id: int, entry: Json, start_ms: int, departure: str) -> None:
        self._broker_id = broker_id
        self._departure = departure
        self._entry = entry
        self._start_ms = self._end_ms = start_ms
        self._is_down = False
        self._successors: dict[str, int] = {}
        self._controller_id: int | None = None
        """The next controller, or NO_LEADER while it is awaited. None if another broker was it."""

    def has_expired(self, now_ms: int) -> bool:
        """Return whether another failure of the broker would need an entry of its own."""
        return not self._is_down and now_ms > self._end_ms + _STEP_DOWN_MS

    def note_leader(self, change: _Change, now_ms: int) -> bool:
        """Record a change of a leader if it is part of this failover, and return whether it is."""
        is_awaited = self._successors.get(change.name) == NO_LEADER
        if change.old.leader_id != self._broker_id and not is_awaited:
            return False
        self._successors[change.name] = change.new.leader_id
        self._end_ms = now_ms
        return True

    def note_controller(self, old_id: int, new_id: int) -> bool:
        """Like `note_leader`, for a change of the controller."""
        if old_id != self._broker_id and self._controller_id != NO_LEADER:
            return False
        self._controller_id = new_id
        return True

    def rewrite(self, live_ids: set[int]) -> None:
        """Bring the entry up to date."""
        self._is_down |= self._broker_id not in live_ids
        sentences = [
            f"Broker {self._broker_id} {self._departure if self._is_down else 'stepped down'}"
        ]

        moved = {name: to for name, to in self._successors.items() if to != NO_LEADER}
        if moved:
            *others, last = map(str, sorted(set(moved.values())))
            leaders = f"Broker {last} now leads"
            if others:
                leaders = f"Brokers {', '.join(others)} and {last} now lead"
            what = _listed(list(moved), "partition", with_names=False)
            duration = _seconds(self._end_ms - self._start_ms)
            sentences.append(f"{leaders} {what}, at most {duration} after the cluster noticed")
        if self._controller_id not in (None, NO_LEADER):
            sentences.append(f"Broker {self._controller_id} became the controller")
        if offline := [name for name in self._successors if name not in moved]:
            sentences.append(f"No broker leads {_listed(offline, 'partition')}")

        self._entry.update(tone="warn" if moved and not offline else "bad")
        self._entry.update(text=". ".join(sentences))


class BrokerHistory:
    """Describes the changes of brokers, topics, leaders and in-sync replicas."""

    def __init__(self, timeline: Timeline) -> None:
        self._timeline = timeline
        self._layout: Layout | None = None
        self._read_ms = 0
        self._failovers: dict[int, _Failover] = {}
        """By the id of each broker that has not returned yet."""
        self._silences: dict[int, Json] = {}
        """The entries of the brokers that don't answer, although the metadata lists them."""
        self._zk_lost_ms: int | None = None
        self._sessions_expire_until_ms = 0

    def note_quorum(self, has_quorum: bool, now_ms: int) -> None:
        """Remember an outage of the zkservers, after which a running broker can leave the list."""
        if has_quorum:
            self._zk_lost_ms = None
        elif self._zk_lost_ms is None:
            self._zk_lost_ms = now_ms
        elif now_ms > self._zk_lost_ms + _ZK_OUTAGE_MS:
            self._sessions_expire_until_ms = now_ms + _RECONNECT_MS

    def note_silence(self, silent_ids: set[int], now_ms: int) -> None:
        """Describe the deaths that the metadata can't show while zkserver is down."""
        for broker_id in sorted(self._silences.keys() - silent_ids):
            del self._silences[broker_id]
            self._timeline.add("good", f"Broker {broker_id} answers again", now_ms)
        for broker_id in sorted(silent_ids.difference(self._silences, self._failovers)):
            text = f"Broker {broker_id} stopped answering"
            self._silences[broker_id] = self._timeline.add("bad", text, now_ms)

    def note(self, new: Layout, reading: Reading) -> None:
        """Compare a layout with the previous one. The same object again is no new reading."""
        old = self._layout
        if new is old:
            return

        if old is not None and old.cluster.brokers:
            changes = list(_changes(old, new))
            self._note_brokers(_live_ids(old), _live_ids(new), changes, reading.end_ms)
            self._note_controller(old, new, reading.end_ms)
            for verb, has, lacks in ("Created", new, old), ("Deleted", old, new):
                if names := sorted(has.topics.keys() - lacks.topics.keys()):
                    self._timeline.add("info", f"{verb} {_listed(names, 'topic')}", reading.end_ms)
            self._note_partitions(changes, reading.end_ms)
            for failover in self._failovers.values():
                failover.rewrite(_live_ids(new))

        self._layout = new
        self._read_ms = reading.start_ms

    def _note_brokers(
        self, old_ids: set[int], new_ids: set[int], changes: list[_Change], now_ms: int
    ) -> None:
        """Begin and end failovers."""
        failed_ids = old_ids - new_ids
        returned_ids = new_ids - old_ids
        for _, old, new in changes:
            returned_ids |= new_ids.intersection(new.isr).difference(old.isr)
            # A broker that hangs or stops cleanly loses its partitions before it leaves the list.
            if old.leader_id in new.replicas and old.leader_id not in new.isr:
                failed_ids.add(old.leader_id)

        for broker_id, failover in list(self._failovers.items()):
            if broker_id in returned_ids or failover.has_expired(now_ms):
                del self._failovers[broker_id]
        for broker_id in sorted(failed_ids - self._failovers.keys()):
            may_run = broker_id not in self._silences and now_ms < self._sessions_expire_until_ms
            departure = "lost its ZooKeeper session" if may_run else "went down"
            entry = self._silences.pop(broker_id, None) or self._timeline.add("bad", "", now_ms)
            self._failovers[broker_id] = _Failover(broker_id, entry, self._read_ms, departure)
        for broker_id in sorted(new_ids - old_ids):
            self._timeline.add("good", f"Broker {broker_id} joined", now_ms)

    def _note_controller(self, old: Layout, new: Layout, now_ms: int) -> None:
        old_id, new_id = old.cluster.controller_id, new.cluster.controller_id
        if old_id == new_id:
            return
        is_told = any(each.note_controller(old_id, new_id) for each in self._failovers.values())
        if not is_told and new_id >= 0:
            self._timeline.add("info", f"Broker {new_id} became the controller", now_ms)

    def _note_partitions(self, changes: list[_Change], now_ms: int) -> None:
        names: defaultdict[tuple[str, str], list[str]] = defaultdict(list)
        for change in changes:
            name, old, new = change
            is_told = old.leader_id == new.leader_id or any(
                failover.note_leader(change, now_ms) for failover in self._failovers.values()
            )
            if not is_told and new.leader_id == NO_LEADER:
                names["bad", "No broker leads"].append(name)
            elif not is_told:
                names["info", f"Broker {new.leader_id} now leads"].append(name)

            for broker_id in {*old.isr}.difference(new.isr, self._failovers):
                names["warn", f"Broker {broker_id} is out of sync in"].append(name)
            for broker_id in {*new.isr}.difference(old.isr, self._failovers):
                names["good", f"Broker {broker_id} is in sync in"].append(name)

        for (tone, prefix), partitions in names.items():
            self._timeline.add_partitions(tone, prefix, partitions, now_ms)


class EnsembleHistory:
    """Describes the elections of the zkservers, and the other changes of their roles."""

    def __init__(self, timeline: Timeline) -> None:
        self._timeline = timeline
        self._told_roles: dict[str, str] = {}
        """By address: the role that a reader of the timeline assumes."""
        self._leader: Json | None = None
        self._led_ms = 0
        self._election: Json | None = None
        """The entry of the election that is under way."""
        self._has_leader_died = False
        self._idle: set[str] = set()
        """Addresses of the servers that did not serve in the last reading, despite a leader."""

    def note(self, servers: Sequence[Json], reading: Reading) -> None:
        """Compare the states of the servers with the previous ones."""
        if not servers:  # the user may not see them
            return

        # A leader that was paused can claim its old epoch for a moment.
        leaders = [server for server in servers if server["role"] == "leader"]
        leader = max(leaders, key=lambda server: server["epoch"], default=None)
        if self._leader and (self._election or _term(leader) != _term(self._leader)):
            self._note_election(self._leader, leader, servers, reading.end_ms)
        if leader:
            self._leader = leader
            self._led_ms = reading.start_ms

        # Every server stops serving during an election, so that is news only if it lasts.
        idle = {each["address"] for each in servers if each["role"] == Reach.NOT_SERVING.value}
        passing = idle if self._election else idle - self._idle
        passing |= {server["address"] for server in leaders if server is not leader}
        self._idle = set() if self._election else idle
        for server in sorted(servers, key=lambda server: server["serves"]):
            address, role = server["address"], server["role"]
            if self._told_roles.setdefault(address, role) != role and address not in passing:
                self._told_roles[address] = role
                tone = "good" if server["serves"] else "bad"
                self._timeline.add(tone, f"{server['name']} is now {role}", reading.end_ms)

    def _note_election(
        self, old: Json, new: Json | None, servers: Sequence[Json], now_ms: int
    ) -> None:
        if self._election is None:
            self._election = self._timeline.add("bad", "", now_ms)
            roles = {server["address"]: server["role"] for server in servers}
            self._has_leader_died = roles.get(old["address"]) == Reach.UNREACHABLE.value
            role = Reach.UNREACHABLE.value if self._has_leader_died else "follower"
            self._told_roles[old["address"]] = role

        loss = f"{old['name']} {'went down' if self._has_leader_died else 'stepped down'}"
        if new is None:
            self._election.update(text=f"{loss}. No zkserver is known to lead")
            return

        duration = _seconds(now_ms - self._led_ms)
        text = f"{loss}. {new['name']} now leads in epoch {new['epoch']}, at most {duration} later"
        if _term(new) == _term(old):  # no election has taken place
            text = f"{old['name']} did not answer for up to {duration}, but still leads"
        self._election.update(tone="warn", text=text)
        self._election = None

        # A later entry than the election's may have called the new leader unreachable.
        if self._told_roles.get(new["address"]) != Reach.UNREACHABLE.value or _term(new) == _term(
            old
        ):
            self._told_roles[new["address"]] = "leader"


def _term(leader: Json | None) -> tuple[str, int] | None:
    return (leader["address"], leader["epoch"]) if leader else None


def _live_ids(layout: Layout) -> set[int]:
    return {broker.node_id for broker in layout.cluster.brokers}


def _changes(old: Layout, new: Layout) -> Iterator[_Change]:
    """Yield the partitions whose state has changed, those of internal topics last."""
    for topic in sorted(new.topics.values(), key=lambda topic: topic.name[0] == "_"):
        earlier = old.topics.get(topic.name)
        if earlier is not None and earlier.topic_id == topic.topic_id:
            for number, state in topic.partitions.items():
                if earlier.partitions.get(number, state) != state:
                    yield _Change(f"{topic.name}-{number}", earlier.partitions[number], state)


def _seconds(duration_ms: int) -> str:
    """Round up, because the duration is an upper bound."""
    return f"{max(duration_ms + 99, 100) // 100 / 10} s"


def _listed(names: list[str], noun: str, *, with_names: bool = True) -> str:
    if len(names) == 1:
        return f"{noun} {names[0]}"
    if not with_names:
        return counted(len(names), noun)
    return f"{counted(len(names), noun)}: {', '.join(names[:3])}{', …' * (len(names) > 3)}"
