"""Reads the state of each simulated server after each of its callbacks, and updates the ledgers.

It decodes the znodes itself, so that an error in kbroker's decoder cannot hide a violation.

    OneController   only the newest controller elects leaders
"""

import asyncio
import json
from collections.abc import Callable, Mapping
from functools import partial

from duolog_cluster.sim.cluster import SimCluster, SimMember
from duolog_protocol.types import TopicPartition
from kbroker.replication.replica import Replica
from zkserver.tree.datatree import Node

from .ledger import Ledger, State


class Observer:
    """Checks the invariants of a simulated cluster while the cluster runs."""

    def __init__(self, cluster: SimCluster, note: Callable[..., None]) -> None:
        self._note = note
        self._broker_settings = cluster.broker_settings
        self.ledgers: dict[tuple[str, int], Ledger] = {}
        """By topic id and partition; also those of deleted topics."""
        self.current: dict[TopicPartition, Ledger] = {}
        self.changed = asyncio.Event()
        """Set when the state of a partition changes, or a leader begins to write one."""
        self.controller_id = -1
        self._controller_epoch = -1
        self.zxid = 0
        self._losses: list[tuple[int, int, bool, bool]] = []
        self._seen: dict[Replica, tuple[int, ...]] = {}
        for member in cluster.zk_servers:
            member.machine.after_callback = partial(self._read_zkserver, member)
        for broker_id, member in enumerate(cluster.brokers, 1):
            member.machine.after_callback = partial(self._read_broker, broker_id, member)

    def history_of(self, key: TopicPartition) -> list[Ledger]:
        """Return the ledgers of all topics that had this name, the oldest first."""
        return [each for each in self.ledgers.values() if each.key == key]

    def on_data_lost(self, broker_id: int, *, also_synced: bool, is_hidden: bool = False) -> None:
        self._losses.append((broker_id, self.zxid, also_synced, is_hidden))
        for ledger in self.current.values():
            ledger.on_data_lost(*self._losses[-1])

    def on_metadata_restored(self, zxid: int) -> None:
        self.zxid, self._losses, self._controller_epoch = 0, [], -1
        for ledger in self.current.values():
            ledger.on_metadata_restored(zxid)

    def _read_broker(self, broker_id: int, member: SimMember) -> None:
        for replica in member.server.replicas.replicas if member.server else ():
            state, log = replica.state, replica.log
            seen = (
                state.high_watermark,
                state.leader,
                state.pending_change,
                log.log_end_offset,
                log.durable_end_offset,
            )
            if self._seen.get(replica) != seen and not log.is_truncating:
                self._seen[replica] = seen
                self.ledgers[replica.topic_id, replica.key.partition].on_replica(broker_id, replica)
                if state.pending_change is not None:
                    self.changed.set()

    def _read_zkserver(self, member: SimMember) -> None:
        if member.server is None:
            return
        state = member.server.node._driver.core.state
        if state.last_applied_zxid <= self.zxid or not member.server.role:
            return
        nodes = state.tree.nodes
        known, self.current = self.current, {}
        topics = nodes.get("/brokers/topics")
        for path in sorted(topics.children or ()) if topics else ():
            self._read_topic(path.rpartition("/")[2], nodes)
        for key, ledger in known.items():
            ledger.is_void |= self.current.get(key) is not ledger
        controller = nodes.get("/controller")
        if controller is not None and controller.mzxid > self.zxid:
            self.controller_id = json.loads(controller.data)["brokerid"]
            self._controller_epoch = int(nodes["/controller_epoch"].data)
        self.zxid = state.last_applied_zxid

    def _read_topic(self, name: str, nodes: Mapping[str, Node]) -> None:
        topic = json.loads(nodes[f"/brokers/topics/{name}"].data)
        for number, replicas in topic["partitions"].items():
            key, identity = TopicPartition(name, int(number)), (topic["topic_id"], int(number))
            if identity not in self.ledgers:
                configs = json.loads(nodes[f"/config/topics/{name}"].data)["config"]
                default = self._broker_settings.get("min_insync_replicas", 0)
                configs.setdefault("min.insync.replicas", default)
                self.ledgers[identity] = Ledger(key, topic["topic_id"], configs)
                self.ledgers[identity].is_created_again = len(self.history_of(key)) > 1
                for loss in self._losses:  # the registration of a dead broker can still exist
                    self.ledgers[identity].on_data_lost(*loss)
            ledger = self.ledgers[identity]
            if f"/admin/delete_topics/{name}" in nodes:
                ledger.is_void = True
                continue
            self.current[key] = ledger
            if ledger.replicas not in ([], replicas):
                self._note("replicas changed", *key, replicas)
            ledger.replicas = replicas
            node = nodes.get(f"/brokers/topics/{name}/partitions/{number}/state")
            if node is not None and node.mzxid > self.zxid:
                self._read_state(ledger, node)
            ledger.on_reassignment(
                topic["adding_replicas"].get(number, ()), topic["removing_replicas"].get(number, ())
            )

    def _read_state(self, ledger: Ledger, node: Node) -> None:
        found = json.loads(node.data)
        isr = dict(zip(found["isr"], found.get("isr_epochs", ()), strict=True))
        state = State(found["leader"], found["leader_epoch"], isr)
        if state.leader_epoch == ledger.state.leader_epoch:
            self._note("ISR written", *ledger.key, found)
        else:
            self._note("elected" if state.leader_id >= 0 else "without leader", *ledger.key, found)
            if found["controller_epoch"] < self._controller_epoch:
                text = f"{found} was written in controller epoch {self._controller_epoch}"
                raise ledger.violation("OneController", text)
        ledger.on_state(state)
        self.changed.set()
