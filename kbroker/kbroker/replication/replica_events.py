"""Passes on what happens in a replica, such as an append, to the code that must react to it.

This module reports each append to the module `append_notifier`, which wakes the waiting fetches of
followers. If a follower replica on this broker has old records that its leader lacks, this module
reports the follower's log as defective, which starts its repair.
"""

from duolog_protocol.batches.batch_headers import BatchHeader
from duolog_protocol.types import TopicPartition
from duolog_runtime.clocks import Clock

from ..metadata.topic_rules.topic_config import Durability, TopicConfig, own_value
from ..metadata.topic_rules.topic_names import TRANSACTION_STATE
from .append_notifier import AppendNotifier
from .pure.replica_health import LogDefect
from .repair.replacements import Replacements
from .repair.replica_faults import ReplicaFaults
from .replica_table import ReplicaTable


class ReplicaEvents:
    """Receives the events of all replicas, and passes them on to waiting fetches and repairs."""

    def __init__(
        self,
        table: ReplicaTable,
        notifier: AppendNotifier,
        faults: ReplicaFaults,
        replacements: Replacements,
        topic_defaults: TopicConfig,
        *,
        clock: Clock,
    ) -> None:
        self._table = table
        self._notifier = notifier
        self._faults = faults
        self._replacements = replacements
        self._topic_defaults = topic_defaults
        self._clock = clock

    def on_appended(self, key: TopicPartition) -> None:
        """Wake the followers' fetches that wait for new records in this partition."""
        self._notifier.on_appended(key)

    def check_order(
        self, key: TopicPartition, header: BatchHeader, *, lacks_predecessor: bool, is_legacy: bool
    ) -> int:
        """Return a retriable error if a batch may overtake a rejected one of its producer, or 0."""
        now_ms = self._clock.now_ms()
        return self._table.rejected_batches.on_batch(
            key, header, now_ms, lacks_predecessor=lacks_predecessor, is_legacy=is_legacy
        )

    def on_outdated(self, key: TopicPartition, reason: str) -> None:
        """Start the repair of a follower that has old records which its leader lacks."""
        self._faults.on_found(key, LogDefect.OUTDATED, reason)

    def on_too_old(self, key: TopicPartition, reason: str) -> None:
        """Start the repair of a follower that has missed tombstones or transaction markers."""
        self._faults.on_found(key, LogDefect.TOO_OLD, reason)

    def on_superseded(self, key: TopicPartition) -> None:
        """Have a follower refetch its compacted log: another replica won an unclean election."""
        self._replacements.request(key)

    def syncs_transactions(self) -> bool:
        """Return whether transactional batches need a sync even with `durability=replicated`.

        They do unless the topic `__transaction_state` has that setting too.
        """
        topic = self._table.image.topics.get(TRANSACTION_STATE)
        overrides = {} if topic is None else topic.configs
        durability = own_value(overrides, "durability", self._topic_defaults.durability)
        return durability is not Durability.REPLICATED
