"""Every pair of a broker's lifecycle and an event, and the verdicts without zkserver."""

import pytest

from kbroker.controller.pure import lifecycle
from kbroker.controller.pure.lifecycle import (
    UNREGISTERED,
    BrokerLifecycle,
    BrokerStage,
    Fenced,
    Registered,
    Signal,
    Verdict,
)
from tests.sim.planted import Edit, mutant

STATES = {
    BrokerStage.FENCED: UNREGISTERED,
    BrokerStage.JOINING: BrokerLifecycle(BrokerStage.JOINING, 7, "not yet"),
    BrokerStage.SERVING: BrokerLifecycle(BrokerStage.SERVING, 7, None),
    BrokerStage.SESSION_LOST: BrokerLifecycle(BrokerStage.SESSION_LOST, 7, None),
}
CHANGES = {
    ("FENCED", Registered(9)): "JOINING",
    ("JOINING", Signal.METADATA_APPLIED): "SERVING SERVE",
    ("JOINING", Signal.SESSION_LOST): "FENCED",
    ("JOINING", Fenced("why")): "FENCED",
    ("SERVING", Signal.SESSION_LOST): "SESSION_LOST KEEP_ROLES WATCH_PEERS",
    ("SERVING", Signal.SUSPENDED): "SERVING WATCH_PEERS",
    ("SERVING", Fenced("why")): "FENCED FENCE",
    ("SESSION_LOST", Signal.ROUND_BEGUN): "FENCED FENCE",
    ("SESSION_LOST", Fenced("why")): "FENCED FENCE",
}
"""The next stage and the effects. Each other pair changes no stage, and has no effect."""


@pytest.mark.parametrize("stage", BrokerStage)
def test_each_stage_with_each_event(stage):
    for event in (Registered(9), Fenced("why"), *Signal):
        before = STATES[stage]
        if event == Registered(9) and stage is not BrokerStage.FENCED:
            with pytest.raises(AssertionError):
                before.step(event)
            continue
        after, effects = before.step(event)
        words = " ".join(each.name for each in (after.stage, *effects))
        assert words == CHANGES.get((stage.name, event), stage.name), event
        assert (after.refusal is None) == (
            after.stage in (BrokerStage.SERVING, BrokerStage.SESSION_LOST)
        )
        assert after.is_registered == (after.stage in (BrokerStage.JOINING, BrokerStage.SERVING))
        assert after.broker_epoch == (9 if event == Registered(9) else before.broker_epoch)
        assert after.must_compare == (event is Signal.INTERRUPTED)
        interrupted, _ = before._replace(must_compare=True).step(event)
        assert interrupted.must_compare == (event is not Signal.COMPARING)


@pytest.mark.parametrize(
    ("answers", "verdict"),
    [
        ([], Verdict.ZKSERVER_IS_AWAY),
        ([True], Verdict.ZKSERVER_IS_AWAY),
        ([None], Verdict.MINORITY),
        ([True, None], Verdict.ZKSERVER_IS_AWAY),
        ([None, None], Verdict.MINORITY),
        ([True, None, None], Verdict.MINORITY),
        ([True, True, None], Verdict.ZKSERVER_IS_AWAY),
        ([True, True, False], Verdict.REPLACED),
    ],
)
def test_a_detached_broker_needs_more_than_half_of_the_brokers(answers, verdict):
    assert lifecycle.outage_verdict(answers) is verdict


def test_with_a_session_most_answers_must_omit_the_broker():
    assert lifecycle.outage_verdict([True, False], has_session=True) is Verdict.ZKSERVER_IS_AWAY
    assert lifecycle.outage_verdict([None, False], has_session=True) is Verdict.REPLACED


def test_a_suspended_broker_asks_the_others_until_it_has_current_metadata():
    state, _ = STATES[BrokerStage.SERVING].step(Signal.SUSPENDED)
    for event in (Signal.SUSPENDED, Signal.INTERRUPTED, Signal.METADATA_APPLIED, Signal.COMPARING):
        state, effects = state.step(event)
        assert not effects, event
    ended = STATES[BrokerStage.SERVING], (lifecycle.LifecycleEffect.END_WATCH,)
    assert state.step(Signal.METADATA_APPLIED) == ended


def test_half_of_the_brokers_as_a_majority_is_found():
    edit = Edit(lifecycle, "outage_verdict", "> 1 + len", ">= 1 + len")
    with mutant("half_is_a_majority", "", edit)(), pytest.raises(AssertionError):
        test_a_detached_broker_needs_more_than_half_of_the_brokers([None], Verdict.MINORITY)
