"""The facts that reach the purge offset of a leader: the assignment, and the followers' reports."""

import pytest

from duolog_protocol.broker import repair_messages as m
from kbroker.replication.purge_offsets import PurgeOffsets

from .replica_support import TOPIC_ID
from .replication_support import KEY, Cluster, Context

pytestmark = pytest.mark.one_loop


async def test_a_leader_that_is_alone_in_the_isr_keeps_its_tombstones(tmp_path):
    cluster = Cluster(tmp_path, 2)
    purge = (await cluster.elect(1, 1)).replica.log.compactor.purge
    assert purge.limit == 0
    await cluster.elect(1, 1)  # now the image finds an open log
    assert purge.limit == 0


@pytest.mark.parametrize(("end_offset", "purge_offset"), [(3, 2), (4, 0)])
async def test_a_followers_compaction_progress_counts_only_if_its_log_has_not_diverged(
    tmp_path, end_offset, purge_offset
):
    cluster = Cluster(tmp_path, 2)
    leader = await cluster.elect(1)
    leader.produce(b"a", b"b", b"c")
    leader.replica.log.checkpoints.stage_cleaned_offset(3)
    leader.logs._checkpoints.write()
    report = m.FollowerCompaction(
        KEY.topic,
        TOPIC_ID,
        KEY.partition,
        leader_epoch=1,
        last_epoch=1,
        end_offset=end_offset,
        compacted_offset=2,
        held_end=0,
    )
    offsets = PurgeOffsets(leader.replicas.table, leader.logs)
    request = m.ReportCompactionRequest(2, cluster.nodes[2].epoch, (report,))
    offsets.handlers[m.REPORT_COMPACTION.key](Context(), request)
    offsets.on_round()
    assert leader.replica.log.compactor.purge.offset == purge_offset
