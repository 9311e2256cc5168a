"""The facts that reach the state machines of a broker, and what their states forbid."""

import pytest

from duolog_protocol.errors import CorruptRecordError
from kbroker.controller.pure.lifecycle import BrokerLifecycle, BrokerStage
from kbroker.replication.pure.replica_health import Health, LogDefect

from .replication_support import KEY, Cluster

pytestmark = pytest.mark.one_loop


async def test_a_log_is_damaged_until_its_last_invalid_batch_is_deleted(tmp_path):
    leader = await Cluster(tmp_path, count=1).elect(1)
    for _ in range(4):
        leader.produce(b"a")
    log, faults = leader.replica.log, leader.replicas.faults
    for offset in (0, 2):
        log.damage.add(offset, CorruptRecordError("segment", offset, "invalid"))
    for start_offset, damaged in ((1, [KEY]), (2, [KEY]), (3, [])):
        log.advance_log_start_offset(start_offset)
        faults.due_effects()
        assert [*faults.damaged()] == [*faults.healths] == damaged


@pytest.mark.parametrize("defect", LogDefect)
def test_a_defective_log_keeps_its_end_only_if_batches_are_corrupt_or_its_start_is_missing(defect):
    expected = defect in (LogDefect.BATCH, LogDefect.START)
    assert (
        Health(defects=defect).has_all_newest
        == Health(defects=defect | LogDefect.BATCH).has_all_newest
        == expected
    )


async def test_a_leader_without_a_zkserver_session_treats_acks_1_as_acks_all(tmp_path):
    cluster = Cluster(tmp_path, count=2)
    leader = await cluster.elect(1)
    leader.hold_syncs()
    earlier = leader.produce(b"a", acks=1)
    leader.replicas.roles.on_lifecycle(
        BrokerLifecycle(BrokerStage.SESSION_LOST, leader.epoch, refusal=None)
    )
    later = leader.produce(b"b", acks=1)
    leader.disk.run_pending()
    assert (earlier.code, later.code) == (None, None)
    cluster.nodes[2].fetch(3)
    assert (earlier.code, later.code) == (0, 0)
