"""A follower on a slow, busy disk fetches while it syncs, and reports what it has stored."""

from types import SimpleNamespace

import pytest

from duolog_protocol.errors import BrokerError
from kbroker.controller.pure.liveness import TIMEOUT_TICKS
from kbroker.replication.answer_applier import MAX_AHEAD_BYTES
from kbroker.replication.pure.fetch_session import DEFAULT_LIMITS, MAX_AHEAD_MS
from kbroker.replication.replication_progress import ReplicationProgress
from kbroker.storage.manager.workers import SAMPLES_COUNT

from .replication_support import KEY, Cluster, Context

TICK_MS = 400


async def begin(tmp_path, count=2, *, sync_ms=3, is_busy=True):
    """Return a leader and broker 2, whose syncs end only in `disk.run_pending`."""
    cluster = Cluster(tmp_path, count)
    leader, follower = await cluster.elect(1), cluster.nodes[2]
    leader.produce(b"a")
    for broker_id in cluster.ids[1:]:
        cluster.nodes[broker_id].fetch(2)

    follower.hold_syncs()
    sync_time = follower.logs.syncs.sync_time
    for _ in range(SAMPLES_COUNT):
        sync_time.add(sync_ms)
    if is_busy:
        follower.logs.syncs.sync_for_upkeep(follower.replica.log)
    return leader, follower


async def test_a_follower_acknowledges_its_synced_offset_and_not_its_fetch_offset(tmp_path):
    leader, follower = await begin(tmp_path)
    first = leader.produce(b"b")
    follower.fetch()
    second = leader.produce(b"c")
    follower.fetch(2)
    assert follower.values == [b"a", b"b", b"c"]
    assert (first.code, second.code, leader.consume()) == (None, None, [b"a"])

    follower.disk.run_pending()
    follower.fetch()
    assert (first.code, second.code, leader.consume()) == (0, 0, [b"a", b"b", b"c"])


async def test_reporting_a_sync_does_not_invalidate_the_fetch_response_in_flight(tmp_path):
    leader, follower = await begin(tmp_path)
    first = leader.produce(b"b")
    follower.fetch()
    ahead, answered = follower.ask(wait_ms=500)
    assert (ahead.partitions[0].fetch_offset, ahead.stored_offsets) == (2, (1,))
    leader.produce(b"c")

    follower.disk.run_pending()
    report, waiting = follower.ask(wait_ms=500)
    assert (report.stored_offsets, report.unstored_ms, first.code) == ((2,), -1, 0)
    assert not waiting.answers  # the leader doesn't send "c" again
    follower.fetcher.on_response(ahead, *answered.answers)
    assert follower.values == [b"a", b"b", b"c"]


@pytest.mark.parametrize(
    ("conditions", "value"),
    [
        pytest.param({"sync_ms": 0}, b"b", id="fast disk"),
        pytest.param({"is_busy": False}, b"b", id="idle disk"),
        pytest.param({}, b"b" * MAX_AHEAD_BYTES, id="large answer"),
    ],
)
async def test_a_follower_syncs_before_its_next_fetch_unless_fetching_during_the_sync_helps(
    tmp_path, conditions, value
):
    leader, follower = await begin(tmp_path, **conditions)
    leader.produce(value)
    follower.fetch()
    assert follower.ask() is None

    follower.disk.run_pending()
    request, _ = follower.ask()
    assert (request.partitions[0].fetch_offset, request.stored_offsets) == (2, ())


async def test_a_follower_syncs_a_large_response_before_it_fetches_again(tmp_path):
    leader, follower = await begin(tmp_path)
    leader.produce(b"b")
    follower.fetch()
    leader.produce(b"c" * MAX_AHEAD_BYTES)
    follower.fetch()
    assert follower.ask() is None


async def test_a_follower_syncs_again_if_a_sync_leaves_records_unsynced(tmp_path):
    leader, follower = await begin(tmp_path)
    follower.disk.run_pending()
    leader.produce(b"b")
    (response,) = follower.ask()[1].answers
    assert follower.replica.append_as_follower(response.partitions[0].records, 1, 0, 0)
    follower.fetcher._on_synced(KEY, 1)
    follower.disk.run_pending()
    assert follower.replica.stored_end_offset == 2


async def test_a_follower_syncs_before_its_first_fetch_on_a_new_connection(tmp_path):
    leader, follower = await begin(tmp_path)
    leader.produce(b"b")
    follower.fetch()
    assert follower.ask()[0].stored_offsets == (1,)

    follower.fetcher.on_connected()
    assert follower.ask() is None
    follower.disk.run_pending()
    assert follower.ask()[0].stored_offsets == ()


async def test_a_follower_stops_fetching_while_a_sync_hangs(tmp_path):
    leader, follower = await begin(tmp_path)
    leader.produce(b"b")
    follower.fetch(2)
    leader.cluster.clock.advance(MAX_AHEAD_MS - 1)
    leader.produce(b"c")
    follower.fetch()
    leader.cluster.clock.advance(1)
    assert follower.ask() is None

    follower.disk.run_pending()
    assert follower.ask()[0].partitions[0].fetch_offset == 3


@pytest.mark.parametrize("is_busy", [False, True], ids=["waiting", "fetching ahead"])
async def test_fetching_during_a_hung_sync_does_not_delay_leaving_the_isr(tmp_path, is_busy):
    leader, hung = await begin(tmp_path, 3, is_busy=is_busy)
    cluster = leader.cluster
    progress = ReplicationProgress(
        leader.replicas,
        SimpleNamespace(limits=DEFAULT_LIMITS, sources={}),
        leader.apis.follower_fetches,
        timeout_ms=TIMEOUT_TICKS * TICK_MS,
        clock=cluster.clock,
    )
    leader.produce(b"b")
    hung.fetch()
    hung.ask(wait_ms=500)

    ticks = 0
    while not cluster.changes and ticks < 20:
        ticks += 1
        cluster.clock.advance(TICK_MS)
        leader.purgatory.expire(cluster.clock.now_ms())
        cluster.nodes[3].fetch(2)
        progress.on_tick(is_zkserver_failing=False)
    assert (ticks, cluster.changes[0][2].isr) == (TIMEOUT_TICKS + 1, (1, 3))


async def test_a_fetch_with_more_synced_offsets_than_partitions_is_rejected(tmp_path):
    leader, follower = await begin(tmp_path)
    leader.produce(b"b")
    follower.fetch()
    request = follower.fetcher.next_request(2, follower.epoch)
    with pytest.raises(BrokerError, match="1 partitions and 2 stored offsets"):
        leader.apis.on_fetch(Context(), request._replace(stored_offsets=(2, 2)))
    assert leader.consume() == [b"a"]
