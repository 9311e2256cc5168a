"""Some seeds of the simulated share group. `share_mutants` runs all planted bugs."""

from __future__ import annotations

import pytest

from tests.sim.cluster.share_mutants import MUTANTS
from tests.sim.cluster.share_world import CLUSTER_SHARE, ShareWorld
from tests.sim.cluster.transaction_mutants import first_seed


def history(seed: int) -> ShareWorld:
    world = ShareWorld(seed)
    world.simulate()
    return world


@pytest.mark.long
def test_a_share_group_finishes_its_records_and_a_seed_determines_its_history() -> None:
    worlds = [history(seed) for seed in range(CLUSTER_SHARE)]
    assert {mark for each in worlds for mark in each.marks} >= {"confirmed", "redelivered"}
    assert history(1).world.trace_hash() == worlds[1].world.trace_hash()


def test_all_mutants_fit_the_code_and_an_endless_record_is_found() -> None:
    for mutant in MUTANTS:
        with mutant():
            pass
    (endless,) = [each for each in MUTANTS if each.name == "limit_ignored"]
    found = first_seed(endless, range(20), ShareWorld)
    assert found is not None and "Limit" in found[1]


def test_a_deposed_leader_delivers_no_record_that_its_successor_has_finished() -> None:
    assert history(1727).marks["deposed"]
