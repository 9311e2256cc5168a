"""A follower divides the positions of many partitions among several requests."""

import pytest

from duolog_protocol.broker.broker_messages import ProducePartition, ProduceRequest
from kbroker.replication.pure import fetch_session

from .replica_support import encode
from .replication_support import Cluster, Context


class FivePartitions(Cluster):
    @property
    def image(self):
        image = super().image
        topic = image.topics["t"]._replace(partitions=dict.fromkeys(range(5), self.state))
        return image._replace(topics={"t": topic})


async def test_a_follower_adds_many_partitions_to_its_session_in_several_short_wait_fetches(
    tmp_path, monkeypatch
):
    monkeypatch.setattr(fetch_session, "MAX_POSITIONS", 2)
    cluster = FivePartitions(tmp_path, 2)
    await cluster.elect(1)
    follower = cluster.nodes[2]
    first, context = follower.ask()
    assert follower.ask() is None
    follower.fetcher.on_response(first, *context.answers)
    requests = [first, follower.ask()[0], follower.ask()[0]]
    assert [
        (each.session_epoch, each.max_wait_ms, [part.partition for part in each.partitions])
        for each in requests
    ] == [(0, 5, [0, 1]), (1, 5, [2, 3]), (2, 500, [4])]


async def test_fetching_resumes_when_a_partition_is_removed_during_its_sync(tmp_path):
    cluster, woken = FivePartitions(tmp_path, 2), []
    leader, follower = await cluster.elect(1), cluster.nodes[2]
    leader.produce(b"a")
    follower.hold_syncs()
    follower.logs.syncs.sync_soon(
        follower.replicas.get(("t", 1)).log, lambda _: None
    )  # a busy disk
    follower.fetch()
    assert follower.ask() is None
    follower.fetcher._on_ready = lambda: woken.append(True)
    image = cluster.image
    image.topics["t"].partitions[0] = cluster.state._replace(leader_id=2, leader_epoch=2)
    await follower.replicas.roles.apply_image(image)
    follower.disk.run_pending()
    assert follower.replica.state.is_leader
    assert woken
    assert follower.ask() is not None


async def test_a_burst_of_fetches_at_the_partition_limit_rarely_scans_the_whole_session(tmp_path):
    cluster, sweeps = Cluster(tmp_path, 2), []
    leader = await cluster.elect(1)
    request, context = cluster.nodes[2].ask()
    leader.replicas.isrs.expand_all = sweeps.append
    full = request._replace(session_id=context.answers[0].session_id, max_wait_ms=0)
    full = full._replace(partitions=request.partitions * 400, topic_ids=request.topic_ids * 400)
    for epoch in range(1, 8):
        cluster.clock.advance(100)
        leader.apis.on_fetch(context, full._replace(session_epoch=epoch))
        assert (len(context.answers), len(sweeps)) == (epoch + 1, epoch // 7)


@pytest.mark.parametrize("pause_ms", [0, 300, 600], ids=["no sweeps", "some sweeps", "only sweeps"])
async def test_busy_partitions_take_turns_in_responses_with_room_for_one_batch(tmp_path, pause_ms):
    cluster = FivePartitions(tmp_path, 2)
    leader, follower = await cluster.elect(1), cluster.nodes[2]
    follower.fetcher.session._response_max_bytes = 1
    follower.fetch()

    served = []
    for _ in range(10):
        batches = tuple(ProducePartition("t", number, encode(b"a")) for number in range(5))
        leader.apis.on_produce(Context(), ProduceRequest(None, 1, 1000, batches))
        cluster.clock.advance(pause_ms)
        request, context = follower.ask(wait_ms=500)
        (response,) = context.answers
        follower.fetcher.on_response(request, response)
        served += [answer.partition for answer in response.partitions if answer.records]
    assert served == [0, 1, 2, 3, 4] * 2


@pytest.mark.parametrize("is_refused", [False, True], ids=["no session", "refused"])
async def test_a_follower_resends_a_fetch_at_the_partition_limit_if_it_created_no_session(
    tmp_path, monkeypatch, is_refused
):
    monkeypatch.setattr(fetch_session, "MAX_POSITIONS", 5)
    cluster = FivePartitions(tmp_path, 2)
    await cluster.elect(1)
    follower = cluster.nodes[2]
    first, context = follower.ask()
    if is_refused:
        follower.fetcher.on_refused("the broker is not registered")
    else:
        follower.fetcher.on_response(first, context.answers[0]._replace(session_id=0))

    cluster.clock.advance(20)
    assert follower.ask()[0] == first


async def test_an_idle_follower_reports_its_new_log_start_offset_to_the_leader(tmp_path):
    cluster = Cluster(tmp_path, 2)
    leader, follower = await cluster.elect(1), cluster.nodes[2]
    leader.produce(b"a")
    follower.fetch(2)
    leader.replica.log.advance_log_start_offset(1)
    follower.fetch()
    assert [position.log_start_offset for position in follower.ask()[0].partitions] == [1]
