"""Some seeds of the simulated pipelines. `transaction_mutants` runs all planted bugs."""

from __future__ import annotations

import pytest

from tests.sim.transaction_mutants import MUTANTS, first_seed
from tests.sim.transaction_world import TransactionWorld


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
