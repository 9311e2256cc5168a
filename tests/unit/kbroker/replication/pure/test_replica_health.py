"""Every pair of a replica's state and an event."""

from itertools import product

import pytest

from kbroker.replication.pure.replica_health import (
    HEALTHY,
    Done,
    Effect,
    Found,
    Health,
    LogDefect,
    Recorded,
    Role,
    Seen,
    Stage,
)
from tests.sim.planted import Edit, mutant

STATES = {
    "healthy": HEALTHY,
    "copying": Health(Stage.COPYING),
    "damaged": Health(Stage.DAMAGED, LogDefect.BATCH, "why"),
    "damaged for good": Health(Stage.DAMAGED, LogDefect.BATCH, "why", has_failed_patch=True),
    **{
        f"{stage.name.lower()} {defect.name.lower()}": Health(stage, defect, "why", 7)
        for stage, defect in product((Stage.UNUSABLE, Stage.LOST), LogDefect)
        if (stage, defect) != (Stage.UNUSABLE, LogDefect.BATCH)
    },
}
SEEN = {
    "only replica": Seen(Role.ONLY_REPLICA, 7),
    "old epoch": Seen(Role.OUTSIDE, 7, True, True),
    "undecided": Seen(Role.UNDECIDED, 8, False, True),
    "elected": Seen(Role.ELECTED, 8, False, True),
    "elected alone": Seen(Role.ELECTED, 8, False, False),
    "in sync": Seen(Role.IN_SYNC, 8, True, True),
    "outside": Seen(Role.OUTSIDE, 8, True, True),
    "same start": Seen(Role.OUTSIDE, 8, True, True, lacks_only_lost_start=True),
}
# The columns are those of SEEN. A word is an effect, or the next stage; "-" changes nothing.
AFTER_SEEN = """
healthy             -      -    -      -        -      -      -       -
copying           -      -    -      healthy    healthy  healthy  -       -
damaged           -      fix  -      -        -      fix    fix     fix
damaged for good  -      loss -      -        -      loss   loss    loss
unusable start    resume loss loss   loss     loss   loss   loss    loss
unusable end      resume loss loss   loss     loss   loss   loss    loss
unusable outdated resume loss loss   loss     loss   loss   loss    loss
unusable too_old  resume loss loss   loss     loss   loss   loss    loss
unusable no_log   -      loss loss   loss     loss   loss   loss    loss
lost batch        resume -    -      resume   resume -      replace replace
lost start        resume -    -      resume   resume -      replace resume
lost end          resume -    resume resume   resume resume resume  resume
lost outdated     resume -    -      resume   resume -      replace replace
lost too_old      resume -    -      resume   resume -      replace replace
lost no_log       -      -    -      unusable -      -      replace replace
"""
EFFECTS = {
    "fix": Effect.PATCH,
    "loss": Effect.RECORD_LOSS,
    "resume": Effect.RESUME,
    "replace": Effect.SET_ASIDE,
}


def test_each_repair_state_reacts_to_each_metadata_update_as_the_table_says():
    rows = [line.split() for line in AFTER_SEEN.strip().splitlines()]
    table = {" ".join(row[: -len(SEEN)]): row[-len(SEEN) :] for row in rows}
    assert table.keys() == STATES.keys()
    for name, state in STATES.items():
        for (column, seen), word in zip(SEEN.items(), table[name], strict=True):
            expected = {
                "healthy": (HEALTHY, Effect.REPAIRED),
                "unusable": (state._replace(stage=Stage.UNUSABLE), None),
            }.get(word, (state, EFFECTS.get(word)))
            assert state.step(seen) == expected, (name, column)


@pytest.mark.parametrize("defect", LogDefect)
def test_a_new_defect_makes_a_replica_damaged_or_unusable_unless_it_is_already_lost(defect):
    for name, state in STATES.items():
        after, effect = state.step(Found(defect, "new"))
        assert effect is None
        if defect in state.defects:
            assert after == state
            continue
        stage = Stage.UNUSABLE
        if name.startswith("lost"):
            stage = Stage.LOST
        elif defect is LogDefect.BATCH and name in ("healthy", "copying"):
            stage = Stage.DAMAGED
        assert after == state._replace(stage=stage, defects=state.defects | defect, reason="new"), (
            name
        )


def test_a_finished_repair_action_moves_each_replica_state_to_the_expected_next_one():
    for name, state in STATES.items():
        is_blocked = name.startswith(("lost", "unusable"))
        is_damaged = name.startswith("damaged")
        assert state.step(Done.PATCHED) == (
            (HEALTHY, Effect.REPAIRED) if is_damaged else (state, None)
        )
        resumed = {LogDefect.BATCH: STATES["damaged"], LogDefect.NO_LOG: state}.get(
            state.defects, HEALTHY
        )
        recorded = state._replace(stage=Stage.LOST, complete_epoch=9)
        expected = {
            Done.DAMAGE_DELETED: HEALTHY if is_damaged else state,
            Done.PATCH_FAILED: STATES["damaged for good"] if is_damaged else state,
            Done.RESUMED: resumed if is_blocked else None,
            Done.EMPTIED: STATES["copying"] if is_blocked else None,
            Recorded(9): recorded if name.startswith(("damaged", "unusable")) else None,
        }
        for event, after in expected.items():
            if after is None:
                with pytest.raises(AssertionError):
                    state.step(event)
            else:
                assert state.step(event) == (after, None), (name, event)


def test_a_replica_that_lost_records_cannot_serve_and_is_electable_only_after_reregistering():
    for name, state in STATES.items():
        stage = name.split()[0]
        assert state.may_take_role == (stage not in ("lost", "unusable")), name
        expected = {"lost": [False, True], "unusable": [False, False]}.get(stage, [True, True])
        assert [state.may_compete(7), state.may_compete(8)] == expected, name


def test_the_tests_catch_a_planted_bug_that_repairs_a_log_before_the_broker_reregisters():
    edit = Edit(Health, "may_compete", "broker_epoch > self", "broker_epoch >= self")
    with mutant("loss_counts_early", "", edit)(), pytest.raises(AssertionError):
        test_each_repair_state_reacts_to_each_metadata_update_as_the_table_says()
