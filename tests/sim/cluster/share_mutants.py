"""Planted bugs of share groups."""

from typing import Final

from kbroker.apis.share_record_apis import ShareRecordApis
from kbroker.groups.pure.shares.progress import GroupProgress
from kbroker.shares.pure.delivery import Delivery
from kbroker.shares.pure.sessions import Session
from kbroker.shares.pure.window import Window
from kbroker.shares.share_partitions import SharePartition
from kbroker.shares.share_states import ShareStates
from tests.sim.planted import Edit, by_name, mutant

from .share_scenarios import deposed_leader_is_asked, member_hangs, replica_is_added
from .share_world import CLUSTER_SHARE

SEEDS: Final = 300
OF_THREE_BROKERS: Final = range(CLUSTER_SHARE - 1, SEEDS * CLUSTER_SHARE, CLUSTER_SHARE)
_ALL: Final = (
    mutant(
        "confirmed_before_stored",
        "The leader confirms an accept before the coordinator has it.",
        Edit(
            ShareRecordApis,
            "_acknowledge",
            "shared.when_stored(partial(results.on_stored, key))",
            "results.on_stored(key, 0)",
        ),
    ),
    mutant(
        "stored_before_durable",
        "The coordinator confirms a snapshot before the log has acknowledged it.",
        Edit(ShareStates, "serve", "group.store.when_stored(", "(lambda call: call(0))("),
    ),
    mutant(
        "ranges_not_loaded",
        "A new leader takes over only the start offset.",
        Edit(Window, "__init__", "in progress.ranges:", "in ():"),
    ),
    mutant(
        "locked_stored_as_finished",
        "A snapshot shows acquired records as finished.",
        Edit(Window, "snapshot", "x.is_done)", "not x.is_available)"),
    ),
    mutant(
        "locks_never_expire",
        "The records of a member that hangs stay locked.",
        Edit(Window, "expire", "self._unlock(expired,", "self._unlock([],"),
        Edit(SharePartition, "_on_time", "self.on_changed()", "pass"),
    )._replace(scenarios=(member_hangs,)),
    mutant(
        "finished_one_delivery_early",
        "A record is given up before its last delivery.",
        Edit(Window, "_release", "each.delivery_count >=", "each.delivery_count + 1 >="),
    ),
    mutant(
        "limit_ignored",
        "A released record returns forever.",
        Edit(Window, "_release", "if each.delivery_count >=", "if 0 >="),
    ),
    mutant(
        "aborted_delivered",
        "A group with read_committed gets aborted records.",
        Edit(Delivery, "add", "and producer_id in aborting", "and False"),
    ),
    mutant(
        "requests_take_turns",
        "Every request rotates the partitions of a session, including acknowledgements.",
        Edit(
            Session,
            "in_turn",
            "list(self.partitions)",
            "sorted(self.partitions, key=lambda x: (x[1] + 1 - self.epoch) % len(self.partitions))",
        ),
    ),
    mutant(
        "added_partition_starts_at_latest",
        "An added partition starts like one of a new topic.",
        Edit(GroupProgress, "add_topic", "self._put(topic_id, partition, _ADDED)", "pass"),
    ),
    mutant(
        "lost_tail_stays_finished",
        "New records count as finished, because they have the offsets of lost ones.",
        Edit(GroupProgress, "_surviving_progress", "if not later_starts:", "if True:"),
        seeds=range(3, SEEDS, 4),
    ),
    mutant(
        "new_epoch_drops_locks",
        "A leader forgets its locks in each new leader epoch.",
        Edit(
            SharePartition, "is_of", "tenure is self._tenure", "leader_epoch == self._leader_epoch"
        ),
    )._replace(scenarios=(replica_is_added,)),
    mutant(
        "deposed_leader_delivers",
        "A leader delivers records without a new snapshot.",
        Edit(SharePartition, "has_stored_after", "self._stored_version > sent_version", "True"),
    )._replace(scenarios=(deposed_leader_is_asked,)),
    mutant(
        "deposed_leader_writes",
        "The coordinator stores the snapshots of an ended claim.",
        Edit(
            GroupProgress,
            "store",
            "old = self.state_of(topic_id, partition)",
            "old = self.state_of(topic_id, partition)\n"
            "    old = old._replace(leader_epoch=0, claim=claim or old.claim, sequence=-1)",
        ),
        seeds=OF_THREE_BROKERS,
    ),
)
MUTANTS: Final = by_name(_ALL, range(SEEDS))
