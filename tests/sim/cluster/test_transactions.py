"""Some seeds of the simulated pipelines. `transaction_mutants` runs all planted bugs."""

from __future__ import annotations

import pytest

from tests.sim.cluster.transaction_mutants import MUTANTS, first_seed
from tests.sim.cluster.transaction_world import TransactionWorld, version_of


def history(seed: int) -> TransactionWorld:
    world = TransactionWorld(seed)
    world.simulate()
    return world


@pytest.mark.long
def test_pipelines_process_each_input_once_and_a_seed_determines_their_history() -> None:
    worlds = [history(seed) for seed in range(8)]
    assert {mark for each in worlds for mark in each.marks} >= {"committed", "late arrival"}
    assert history(1).world.trace_hash() == worlds[1].world.trace_hash()


def test_all_mutants_fit_the_code_and_a_dirty_read_is_found() -> None:
    for mutant in MUTANTS:
        with mutant():
            pass
    (dirty,) = [each for each in MUTANTS if each.name == "open_records_readable"]
    found = first_seed(dirty, range(20))
    assert found is not None and "NoDirtyRead" in found[1]


@pytest.mark.long
def test_only_version_2_keeps_late_requests_out_without_help_from_the_producer() -> None:
    (plain,) = [each for each in MUTANTS if each.name == "late_end_hits_next"]
    found = first_seed(plain, [each for each in range(200) if version_of(each) == 1])
    assert found is not None and "NoLateEntry" in found[1]
    with plain():
        worlds = (history(each) for each in range(200) if version_of(each) == 2)
        assert any("in the next transaction: EndTxn" in each.marks for each in worlds)
