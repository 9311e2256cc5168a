"""Plant bugs in share groups, one at a time.

python -m tests.sim.cluster.share_mutants      a seed of `share_world` that finds each of them
"""

from __future__ import annotations

import argparse
import sys
from typing import Final

from kbroker.groups.shares.progress import GroupProgress
from kbroker.server.apis.share_record_apis import ShareRecordApis
from kbroker.server.coordinators.share_partitions import SharePartition
from kbroker.server.coordinators.share_states import ShareStates
from kbroker.shares.delivery import Delivery
from kbroker.shares.window import Window
from tests.sim.zk.core_mutants import CoreMutant, Edit

from .share_world import CLUSTER_SHARE, ShareWorld
from .transaction_mutants import first_seed

MUTANTS: Final = (
    CoreMutant(
        "confirmed_before_stored",
        "The leader confirms an accept before the coordinator has it.",
        (
            Edit(
                ShareRecordApis,
                "_acknowledge",
                "shared.when_stored(partial(results.on_stored, key))",
                "results.on_stored(key, 0)",
            ),
        ),
    ),
    CoreMutant(
        "stored_before_durable",
        "The coordinator confirms a snapshot before the log has acknowledged it.",
        (Edit(ShareStates, "serve", "group.store.when_stored(", "(lambda call: call(0))("),),
    ),
    CoreMutant(
        "ranges_not_loaded",
        "A new leader takes over only the start offset.",
        (Edit(Window, "__init__", "in progress.ranges:", "in ():"),),
    ),
    CoreMutant(
        "locked_stored_as_finished",
        "A snapshot shows acquired records as finished.",
        (Edit(Window, "snapshot", "x.is_done)", "not x.is_available)"),),
    ),
    CoreMutant(
        "locks_never_expire",
        "The records of a member that has disappeared stay locked.",
        (
            Edit(Window, "expire", "self._unlock(expired,", "self._unlock([],"),
            Edit(SharePartition, "_on_time", "self.on_changed()", "pass"),
        ),
    ),
    CoreMutant(
        "finished_one_delivery_early",
        "A record is given up before its last delivery.",
        (Edit(Window, "_release", "each.delivery_count >=", "each.delivery_count + 1 >="),),
    ),
    CoreMutant(
        "limit_ignored",
        "A released record returns forever.",
        (Edit(Window, "_release", "if each.delivery_count >=", "if 0 >="),),
    ),
    CoreMutant(
        "aborted_delivered",
        "A group with read_committed gets aborted records.",
        (Edit(Delivery, "add", "and producer_id in aborting", "and False"),),
    ),
    CoreMutant(
        "deposed_leader_delivers",
        "A leader delivers records without a new snapshot.",
        (Edit(SharePartition, "has_stored_after", "self._stored_version > sent_version", "True"),),
    ),
    CoreMutant(
        "deposed_leader_writes",
        "The coordinator stores the snapshots of an ended claim.",
        (
            Edit(
                GroupProgress,
                "store",
                "old = self.state_of(topic_id, partition)",
                "old = self.state_of(topic_id, partition)\n"
                "    old = old._replace(leader_epoch=0, claim=claim or old.claim, sequence=-1)",
            ),
        ),
    ),
)


def main() -> int:
    """Run the mutants. The exit status is 1 if one of them was not found."""
    options = argparse.ArgumentParser(description=__doc__)
    options.add_argument("--seeds", type=int, default=300, help="maximum number of seeds")
    options.add_argument("--only", nargs="+", choices=[each.name for each in MUTANTS])
    given = options.parse_args()
    survivors = 0
    for mutant in MUTANTS:
        if given.only is None or mutant.name in given.only:
            step = CLUSTER_SHARE if mutant.name.startswith("deposed") else 1
            found = first_seed(mutant, range(step - 1, given.seeds * step, step), ShareWorld)
            survivors += found is None
            result = f"seed {found[0]}, {found[1]}" if found else "not found"
            print(f"{mutant.name}: {result}"[:160], flush=True)
    return 1 if survivors else 0


if __name__ == "__main__":
    sys.exit(main())
