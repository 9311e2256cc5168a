"""Followers that copy a partition, elections and failures, on real files.

Most stories are bugs that Apache Kafka had; the docstring names the issue.
"""

from dataclasses import replace
from pathlib import Path

import pytest

from duolog_protocol.broker.broker_messages import LATEST_TIMESTAMP, MAX_TIMESTAMP, FetchPartition
from duolog_protocol.broker.repair_messages import ReadReplicaResponse
from duolog_protocol.error_codes import KafkaErrorCode
from duolog_protocol.errors import BrokerError, CorruptRecordError
from kbroker.metadata.topic_rules.topic_config import Durability
from kbroker.network.broker_calls import BrokerCalls
from kbroker.network.dialer import PLAIN_DIALER
from kbroker.replication.repair.batch_repair import BatchRepair
from kbroker.replication.replica import Origin
from tests.harness import lifecycles

from . import replication_support
from .replica_support import encode
from .replication_support import KEY, Cluster, Context, Node


@pytest.fixture
async def cluster(tmp_path: Path) -> Cluster:
    """Broker 1 leads, brokers 2 and 3 follow and are in sync."""
    found = Cluster(tmp_path)
    await found.elect(1)
    return found


def fetch_all(cluster: Cluster, *ids: int) -> None:
    """Fetch until the followers have all records and know the high watermark."""
    for _ in range(3):
        for each in ids or cluster.ids:
            if each not in cluster.dead and cluster.nodes[each] is not leader_of(cluster):
                cluster.nodes[each].fetch()


def leader_of(cluster: Cluster) -> Node:
    return cluster.nodes[cluster.state.leader_id]


async def test_followers_have_the_same_bytes_and_acks_all_waits_for_them(cluster: Cluster) -> None:
    one, two, three = cluster.nodes.values()
    produced = one.produce(b"a", b"b")
    assert (produced.code, one.consume()) == (None, [])
    two.fetch(2)
    assert produced.code is None
    three.fetch(2)
    assert produced.code == 0
    assert one.consume() == [b"a", b"b"]
    two.fetch()
    assert one.content == two.content == three.content
    assert two.replica.state.high_watermark == 2


async def test_acks_1_waits_for_the_leader_only(cluster: Cluster) -> None:
    one = cluster.nodes[1]
    assert one.produce(b"a", acks=1).code == 0
    assert one.consume() == []


async def test_a_follower_acknowledges_records_only_after_its_sync(cluster: Cluster) -> None:
    one, two, three = cluster.nodes.values()
    produced = one.produce(b"a")
    three.fetch(2)
    two.hold_syncs()
    two.fetch()
    assert two.ask() is None  # the record is in the page cache only
    assert produced.code is None
    two.disk.run_pending()
    two.fetch()
    assert produced.code == 0


async def test_with_durability_replicated_no_sync_is_needed(tmp_path: Path) -> None:
    cluster = Cluster(tmp_path, 2, durability="replicated")
    one, two = cluster.nodes.values()
    await cluster.elect(1)
    one.produce(b"first")
    two.fetch(2)
    two.hold_syncs()
    produced = one.produce(b"a")
    two.fetch(2)
    assert produced.code == 0


async def test_a_waiting_follower_is_answered_at_the_next_append(cluster: Cluster) -> None:
    """KAFKA-9952: and not when the high watermark rises."""
    one, two, three = cluster.nodes.values()
    waiting = two.ask(wait_ms=500)
    assert waiting is not None
    assert not waiting[1].answers
    one.produce(b"a")
    assert len(waiting[1].answers) == 1
    two.fetcher.on_response(waiting[0], waiting[1].answers[0])
    idle = two.ask(wait_ms=500)
    three.fetch(2)
    assert one.replica.state.high_watermark == 1
    assert idle is not None
    assert not idle[1].answers


async def test_a_new_fetch_of_a_follower_replaces_its_waiting_one(cluster: Cluster) -> None:
    two = cluster.nodes[2]
    first = two.ask(wait_ms=500)
    second = two.ask(wait_ms=500)
    assert first is not None
    assert second is not None
    assert len(first[1].answers) == 1
    assert not second[1].answers


async def test_a_too_small_isr_fails_writes_before_and_after_the_append(tmp_path: Path) -> None:
    """Jepsen 2013: an isolated leader must not acknowledge what only it has."""
    cluster = Cluster(tmp_path, min_insync_replicas="2")
    one, two, _ = cluster.nodes.values()
    await cluster.elect(1, 1, 2)
    waiting = one.produce(b"a")
    cluster.clock.advance(30_001)
    one.replicas.isrs.shrink_all()
    assert waiting.code is None
    cluster.write_isrs()
    assert cluster.state.isr == (1,)
    assert waiting.code == KafkaErrorCode.NOT_ENOUGH_REPLICAS_AFTER_APPEND
    assert one.produce(b"b").code == KafkaErrorCode.NOT_ENOUGH_REPLICAS
    assert one.consume() == []
    two.fetch(2)
    cluster.write_isrs()
    assert cluster.state.isr == (1, 2)
    assert one.consume() == [b"a"]


async def test_a_dead_follower_leaves_the_isr_and_returns_when_it_has_caught_up(
    cluster: Cluster,
) -> None:
    one, two, three = cluster.nodes.values()
    one.produce(b"a")
    fetch_all(cluster)
    cluster.kill(3)
    waiting = one.produce(b"b")
    two.fetch(2)
    cluster.clock.advance(30_001)
    two.fetch()
    one.replicas.isrs.shrink_all()
    cluster.write_isrs()
    assert (cluster.state.isr, waiting.code) == ((1, 2), 0)
    cluster.restart(3)
    await cluster.publish()
    three.fetch()
    cluster.write_isrs()
    assert cluster.state.isr == (1, 2)
    three.fetch()
    cluster.write_isrs()
    assert cluster.state.isr == (1, 2, 3)
    assert three.values == [b"a", b"b"]


async def test_a_follower_that_restarts_keeps_records_above_its_high_watermark(
    cluster: Cluster,
) -> None:
    """KIP-101, scenario 1: truncating to the high watermark lost an acknowledged record."""
    one, two, _ = cluster.nodes.values()
    produced = one.produce(b"a")
    for node in cluster.nodes.values():
        if node is not one:
            node.fetch(2)
    assert produced.code == 0
    cluster.kill(2)
    assert two.replica.state.high_watermark <= 1
    cluster.restart(2)
    await cluster.publish(2)
    cluster.kill(1)
    await cluster.elect(2, 2, 3)
    assert two.values == [b"a"]


async def test_logs_are_equal_after_a_power_failure_of_the_former_leader(
    cluster: Cluster,
) -> None:
    """KIP-101, scenario 2: both logs had another record at offset 1."""
    one, two, three = cluster.nodes.values()
    one.produce(b"a")
    fetch_all(cluster)
    one.produce(b"lost", acks=1)
    cluster.kill(1)
    await cluster.elect(2, 2, 3)
    produced = two.produce(b"b")
    three.fetch(3)
    assert produced.code == 0
    cluster.restart(1)
    await cluster.publish(1)
    one.fetch(3)
    assert one.content == two.content == three.content
    assert one.values == [b"a", b"b"]
    assert "replica_truncated" in one.log.events


async def test_logs_are_equal_after_two_fast_elections(cluster: Cluster) -> None:
    """KIP-279: the last leader does not know the epoch of the first one's records."""
    one, two, three = cluster.nodes.values()
    one.produce(b"a")
    fetch_all(cluster)
    one.produce(b"x", acks=1)
    one.produce(b"y", acks=1)
    await cluster.elect(2, 1, 2, 3, tell=(2,))
    two.produce(b"z", acks=1)
    await cluster.elect(3, 1, 2, 3)
    produced = three.produce(b"b")
    for _ in range(4):
        one.fetch()
        two.fetch()
    assert produced.code == 0
    assert one.content == two.content == three.content
    assert one.values == [b"a", b"b"]


async def test_a_former_leader_is_fenced(cluster: Cluster) -> None:
    """KIP-320: broker 1 and follower 3 have missed the election of broker 2."""
    one, two, three = cluster.nodes.values()
    await cluster.elect(2, tell=(2,))
    stale = one.produce(b"x")
    three.fetch(2)
    assert stale.code is None
    await cluster.publish(3)
    answer = three.fetch()
    assert answer is not None
    assert answer.partitions[0].error_code == 0
    assert three.values == []
    assert one.replica.log.log_end_offset == 1
    await cluster.publish(1)
    assert stale.code == KafkaErrorCode.NOT_LEADER_OR_FOLLOWER
    one.fetch(2)
    assert (one.values, two.values) == ([], [])


async def test_a_fetch_in_another_leader_epoch_acknowledges_nothing(cluster: Cluster) -> None:
    """The follower knows the newer epoch already, but the leader does not, and the reverse."""
    one, two, three = cluster.nodes.values()
    produced = one.produce(b"a")
    three.fetch(2)
    await cluster.elect(1, tell=(2,))
    answer = two.fetch()
    assert answer is not None
    assert answer.partitions[0].error_code == KafkaErrorCode.UNKNOWN_LEADER_EPOCH
    assert two.ask() is None  # it waits before the next try
    cluster.clock.advance(20)
    await cluster.publish(1)
    assert produced.code is None  # the leader is the same, so the write keeps waiting
    answer = three.fetch()
    assert answer is not None
    assert answer.partitions[0].error_code == KafkaErrorCode.FENCED_LEADER_EPOCH
    await cluster.publish(3)
    two.fetch(2)
    three.fetch(2)
    assert one.consume() == [b"a"]
    assert produced.code == 0


async def test_a_former_leader_still_acknowledges_batches_committed_before_the_election(
    cluster: Cluster,
) -> None:
    """A request asks about a batch only once its earlier batches have their results."""
    one, two, three = cluster.nodes.values()
    key = one.replicas.replicas[0].key
    committed = one.replicas.append_to(key, encode(b"a"), -1, None)
    one.produce(b"b")
    two.fetch(2)
    three.fetch(2)
    uncommitted = one.replicas.append_to(key, encode(b"c"), -1, None)

    await cluster.elect(2)
    assert one.replicas.acknowledgement(key, committed) == 0
    assert one.replicas.acknowledgement(key, uncommitted) == KafkaErrorCode.NOT_LEADER_OR_FOLLOWER


async def test_a_fetch_response_from_before_an_election_is_ignored(cluster: Cluster) -> None:
    """KAFKA-7786, KAFKA-13207: the follower continues to fetch."""
    one, two, _ = cluster.nodes.values()
    one.produce(b"x", acks=1)
    old = two.ask()
    assert old is not None
    await cluster.elect(3)
    two.fetcher.on_response(old[0], old[1].answers[0])
    assert two.replica.log.log_end_offset == 0
    cluster.nodes[3].produce(b"a", acks=1)
    two.fetch(2)
    assert two.values == [b"a"]


async def test_a_new_leader_does_not_report_a_lower_end_than_its_predecessor(
    cluster: Cluster,
) -> None:
    """KAFKA-2334, KIP-207: it has all records, but has not learned the last high watermark."""
    one, two, three = cluster.nodes.values()
    produced = one.produce(b"a")
    two.fetch()
    three.fetch(2)
    two.fetch()
    assert produced.code == 0
    assert one.list_offset(LATEST_TIMESTAMP) == (0, 1)
    two.replica.state.high_watermark = 0  # as if the last answer had been lost
    cluster.kill(1)
    await cluster.elect(2, 2, 3)
    unavailable = (KafkaErrorCode.OFFSET_NOT_AVAILABLE, -1)
    assert two.list_offset(LATEST_TIMESTAMP) == unavailable
    assert two.list_offset(MAX_TIMESTAMP) == unavailable
    assert two.consume(1) == []  # a consumer at the end waits, and is not reset
    three.fetch(2)
    assert two.list_offset(LATEST_TIMESTAMP) == (0, 1)


async def test_a_restarted_leader_waits_for_an_election(cluster: Cluster) -> None:
    """It may have lost records that the followers have, and they cannot notice it in its epoch."""
    one = cluster.nodes[1]
    cluster.kill(1)
    cluster.restart(1)
    await cluster.publish(1)
    assert one.produce(b"a").code == KafkaErrorCode.NOT_LEADER_OR_FOLLOWER
    await cluster.elect(1, 1)
    assert one.produce(b"a").code == 0


async def test_a_broker_that_returns_with_an_empty_disk_is_not_in_sync(cluster: Cluster) -> None:
    """KIP-903: the leader had decided to add it before it restarted, and the write was delayed."""
    one, two, _ = cluster.nodes.values()
    await cluster.elect(1, 1)
    one.produce(b"a")
    two.fetch(2)
    assert len(cluster.changes) == 1
    cluster.kill(2)
    two.directory += "-new-disk"
    cluster.restart(2)
    await cluster.publish(1)
    cluster.write_isrs()
    assert cluster.state.isr == (1,)
    await cluster.publish(2)
    two.fetch(2)
    cluster.write_isrs()
    assert (cluster.state.isr, two.values) == ((1, 2), [b"a"])


async def test_a_follower_below_the_leaders_log_start_begins_there(cluster: Cluster) -> None:
    """KAFKA-12996"""
    one, two, three = cluster.nodes.values()
    one.produce(b"a", b"b")
    fetch_all(cluster)
    cluster.kill(3)
    await cluster.elect(1, 1, 2)
    for value in (b"c", b"d"):
        one.produce(value)
        two.fetch(2)
    one.replica.log.advance_log_start_offset(3)
    two.fetch()
    assert two.replica.log.log_start_offset == 3
    cluster.restart(3)
    await cluster.publish()
    three.fetch(3)
    assert (three.replica.log.log_start_offset, three.replica.log.log_end_offset) == (3, 4)
    assert three.replica.state.high_watermark == 4
    assert three.values == [b"d"]


async def test_producers_continue_at_a_new_leader_without_duplicates(cluster: Cluster) -> None:
    one, two, three = cluster.nodes.values()
    one.produce(b"a", producer_id=7, producer_epoch=0, base_sequence=0)
    one.produce(b"b", producer_id=7, producer_epoch=0, base_sequence=1)
    fetch_all(cluster)
    cluster.kill(1)
    await cluster.elect(2, 2, 3)
    again = two.produce(b"b", producer_id=7, producer_epoch=0, base_sequence=1)
    three.fetch(2)
    assert again.answers[0].partitions[0][2:5] == (0, None, 1)
    gap = two.produce(b"d", producer_id=7, producer_epoch=0, base_sequence=3)
    assert gap.code == KafkaErrorCode.OUT_OF_ORDER_SEQUENCE_NUMBER


async def test_a_new_leader_briefly_answers_a_sequence_gap_that_it_caused_with_a_retriable_error(
    cluster: Cluster,
) -> None:
    one, two, _ = cluster.nodes.values()

    def send(node, sequence):
        return node.produce(b"a", producer_id=7, producer_epoch=0, base_sequence=sequence).code

    send(one, 0)
    fetch_all(cluster)
    assert send(two, 1) == KafkaErrorCode.NOT_LEADER_OR_FOLLOWER
    await cluster.elect(2, 2, 3)
    cluster.clock.advance(1_999)
    assert send(two, 2) == KafkaErrorCode.NOT_LEADER_OR_FOLLOWER
    cluster.clock.advance(1)
    assert send(two, 2) == KafkaErrorCode.OUT_OF_ORDER_SEQUENCE_NUMBER


async def test_followers_delete_and_keep_segments_as_the_leader_does(tmp_path: Path) -> None:
    cluster = Cluster(tmp_path, 2, segment_bytes="100", retention_bytes="200")
    one, two = cluster.nodes.values()
    await cluster.elect(1)
    for number in range(20):
        one.produce(b"%02d" % number)
        two.fetch(2)
    two.fetch()
    for node in (one, two):
        node.logs.deletions.apply_retention(node.replicas.all_high_watermarks())
        assert node.logs.logs[KEY].log_start_offset > 10
    assert one.content == two.content


async def test_a_corrupt_fetch_response_is_not_appended(cluster: Cluster) -> None:
    one, two, _ = cluster.nodes.values()
    one.produce(b"a", acks=1)
    asked = two.ask()
    assert asked is not None
    (response,) = asked[1].answers
    records = bytearray(response.partitions[0].records)
    records[-1] ^= 1
    damaged = response._replace(partitions=(response.partitions[0]._replace(records=records),))
    two.fetcher.on_response(asked[0], damaged)
    assert two.replica.log.log_end_offset == 0
    assert two.ask() is None
    cluster.clock.advance(20)
    two.fetch()
    assert two.values == [b"a"]


async def test_a_broker_without_a_replica_cannot_fetch_as_a_follower(cluster: Cluster) -> None:
    two = cluster.nodes[2]
    request = two.fetcher.next_request(9, 1)
    assert request is not None
    leader = cluster.nodes[1]
    assert not leader.replicas.record_position(leader.replica, 9, 1, request.partitions[0], 0, 0)
    found = two.cluster.nodes[1].replicas.read_as_follower(
        9, request.partitions[0], 100, min_one_batch=True
    )
    assert found.error_code == KafkaErrorCode.NOT_LEADER_OR_FOLLOWER
    assert two.replicas.high_watermarks() == {}
    assert two.replicas.all_high_watermarks() == {KEY: 0}


async def test_a_follower_gets_no_records_of_another_topic_with_the_same_name(
    cluster: Cluster,
) -> None:
    """KIP-516."""
    one, two, _ = cluster.nodes.values()
    one.produce(b"a")
    two.replica.topic_id = "B" * 22
    two.fetch()
    assert two.values == []
    assert one.replica.state.followers[2].stored_end_offset == -1


@pytest.mark.parametrize("side", ["leader", "follower"])
async def test_a_throttle_limits_only_replicas_that_are_not_in_sync(
    tmp_path: Path, side: str
) -> None:
    cluster = Cluster(tmp_path, **{f"{side}_replication_throttled_replicas": "0:1,0:2,0:3"})
    await cluster.elect(1, 1, 2)
    one, two, three = cluster.nodes.values()
    one.replicas.table.leader_throttle.rate = 10_000
    two.fetcher._throttle.rate = three.fetcher._throttle.rate = 10_000
    three.fetcher.session.partitions[KEY]._max_bytes = 3000
    for _ in range(50):
        one.produce(b"x" * 930)  # a batch of 1000 bytes
    two.fetch(2)
    assert len(two.values) == 50
    for _ in range(20):
        three.fetch(5)
        cluster.clock.advance(100)
    assert 20 <= len(three.values) <= 25  # two seconds, and the first fetches


async def test_a_follower_that_led_without_writing_keeps_the_start_offset_of_the_earlier_epoch(
    cluster: Cluster,
) -> None:
    one, two, _ = cluster.nodes.values()
    one.produce(b"a")
    two.fetch()
    one.produce(b"b")
    await cluster.elect(2)
    await cluster.elect(1)
    two.fetch(2)
    assert (two.values, two.replica.log.epochs.entries) == ([b"a", b"b"], [(1, 0)])


async def test_a_consumer_reads_from_a_follower_in_its_rack(cluster: Cluster) -> None:
    """KIP-392."""
    one, two, _ = cluster.nodes.values()
    one.produce(b"a")
    fetch_all(cluster)
    one.produce(b"not committed")
    two.fetch()

    def read(node, near, offset=0):
        position = FetchPartition(*KEY, -1, offset, -1, -1, 1000)
        return node.replicas.read(position, 1000, min_one_batch=True, near=near)

    assert (read(one, {2}).preferred_replica, read(one, {2}).slice) == (2, None)
    assert read(one, {1, 2}).slice.end_offset == read(two, {2}).slice.end_offset == 1
    assert read(two, ()).error_code == KafkaErrorCode.NOT_LEADER_OR_FOLLOWER
    assert read(two, {2}, offset=9).error_code == KafkaErrorCode.NOT_LEADER_OR_FOLLOWER


async def test_a_leader_whose_zkserver_session_expired_answers_not_leader_or_follower(
    cluster: Cluster,
) -> None:
    one = cluster.nodes[1]
    waiting = one.produce(b"a")
    one.replicas.roles.on_lifecycle(lifecycles.fenced("the session expired"))
    assert waiting.code == one.list_offset(-1)[0] == KafkaErrorCode.NOT_LEADER_OR_FOLLOWER


async def test_a_follower_copies_a_log_that_begins_inside_a_batch(cluster: Cluster) -> None:
    """KAFKA-6975."""
    one = await cluster.elect(1, 1)
    one.produce(b"a", b"b")
    one.replica.log.advance_log_start_offset(1)
    cluster.nodes[2].fetch(3)
    log = cluster.nodes[2].replica.log
    assert (log.log_start_offset, log.log_end_offset) == (1, 2)


async def test_a_response_that_waits_for_a_truncation_survives_the_reuse_of_its_buffer(cluster):
    one = await cluster.elect(1, 1)
    two = cluster.nodes[2]
    one.produce(b"a", b"b")
    one.replica.log.advance_log_start_offset(1)
    two.fetch()  # the follower starts over at offset 1, inside the batch

    request, context = two.ask()
    (response,) = context.answers
    buffer = bytearray(one.content)
    answer = response.partitions[0]._replace(records=memoryview(buffer))
    two.hold_syncs()
    two.fetcher.on_response(request, response._replace(partitions=(answer,)))
    assert two.replica.log.is_truncating

    buffer[:] = bytes(len(buffer))
    two.disk.run_pending()
    assert two.values == [b"a", b"b"]


@pytest.mark.parametrize(("topic", "expected"), [("t", []), ("__consumer_offsets", [b"a"])])
async def test_a_nearly_full_disk_replicates_only_internal_topics(
    tmp_path, monkeypatch, topic, expected
):
    monkeypatch.setattr(replication_support, "KEY", KEY._replace(topic=topic))
    cluster = Cluster(tmp_path)
    one = await cluster.elect(1)
    two = cluster.nodes[2]
    two.logs.space.refusal = "the disk is full"
    one.replica.append(encode(b"a"), 1, cluster.clock.wall_ms(), Origin.COORDINATOR)
    two.fetch()
    assert two.values == expected


async def test_the_backoff_of_a_follower_starts_over_after_a_good_response(cluster):
    one, two, _ = cluster.nodes.values()
    for _ in range(2):
        one.produce(b"a")
        two.logs.space.refusal = "the disk is full"
        for delay_ms in (20, 40, 80):
            two.fetch()
            assert two.fetcher.next_due_ms() == cluster.clock.now_ms() + delay_ms
            cluster.clock.advance(delay_ms)
        two.logs.space.refusal = None
        two.fetch()


async def test_a_follower_counts_compacted_records_as_committed(cluster: Cluster) -> None:
    one, two, three = cluster.nodes.values()
    one.produce(b"compacted")
    two.fetch()
    two.replica.log.checkpoints.stage_cleaned_offset(1)
    two.logs.write_cleaned_offsets()
    assert two.replica.state.high_watermark == 0

    await cluster.elect(3, 3)
    three.produce(b"other")
    fetch_all(cluster, 2)
    assert two.values == [b"compacted"]


async def test_a_busy_fetch_session_still_gets_new_high_watermarks(cluster: Cluster) -> None:
    one, two, three = cluster.nodes.values()
    for _ in range(2):
        one.produce(b"a")
        request, context = two.ask(wait_ms=500)
        two.fetcher.on_response(request, *context.answers)
        cluster.clock.advance(300)
    three.fetch(2)
    (answer,) = two.ask(wait_ms=500)[1].answers
    assert answer.partitions[0].high_watermark == 2


@pytest.mark.parametrize("is_unclean", [False, True])
async def test_a_follower_gives_up_committed_records_only_for_an_unclean_election(
    cluster: Cluster, is_unclean: bool
) -> None:
    one, two, three = cluster.nodes.values()
    await cluster.elect(1, 1, 2)
    one.produce(b"acknowledged")
    fetch_all(cluster, 2)
    if is_unclean:
        cluster.state = cluster.state._replace(unclean_epoch=cluster.state.leader_epoch + 1)
    await cluster.elect(3, 3)
    three.produce(b"other")
    fetch_all(cluster, 2)
    assert two.values == ([b"other"] if is_unclean else [b"acknowledged"])
    refusal = "its leader, broker 3, lacks the acknowledged records from offset 0 to 0"
    assert two.replica.refusal == (None if is_unclean else refusal)


@pytest.mark.parametrize("difference", [-1, 1])
async def test_a_fetch_with_another_broker_epoch_acknowledges_nothing(cluster, difference):
    """A broker of a cloned cluster has the same id, and can have a higher epoch."""
    one, two, three = cluster.nodes.values()
    produced = one.produce(b"a")
    three.fetch(2)
    two.fetch()
    request = two.fetcher.next_request(2, two.epoch + difference)
    with pytest.raises(BrokerError) as raised:
        one.apis.on_fetch(Context(), request)
    assert (raised.value.code, produced.code) == (KafkaErrorCode.STALE_BROKER_EPOCH, None)


@pytest.mark.parametrize("obstacle", [None, "recovery", "truncation"])
async def test_a_corrupt_batch_is_repaired_in_place_unless_the_log_was_recovered_or_truncated(
    cluster, monkeypatch, obstacle
):
    one, two, _ = cluster.nodes.values()
    one.produce(b"a")
    fetch_all(cluster)
    log, whole = two.replica.log, one.content
    file, damaged = log.segments.active.file, whole[:45] + b"?" + whole[46:]  # the producer id
    file.pwrite(damaged, 0)
    log.damage.add(0, CorruptRecordError(log.directory, 0, "invalid"))
    log.damage.was_recovered = obstacle == "recovery"

    async def read_replica(*_):
        if obstacle == "truncation":
            log.damage.on_truncated(1)
        return ReadReplicaResponse(0, whole)

    monkeypatch.setattr(BrokerCalls, "call", read_replica)
    repair = BatchRepair(two.replica, two.logs, PLAIN_DIALER, two.log)
    assert await repair.run([cluster.image.brokers[1]]) is (obstacle is None)
    assert file.pread(1000, 0) == (damaged if obstacle else whole)


async def test_an_append_wakes_consumers_only_when_the_followers_have_it(cluster: Cluster) -> None:
    class Listener:
        def on_changed(self, _key):
            seen.append(one.replica.state.high_watermark)

    one, seen = cluster.nodes[1], []
    one.produce(b"a")
    fetch_all(cluster)
    one.replica.configure(replace(one.replica.config, durability=Durability.REPLICATED))
    one.purgatory.notify_once(KEY, Listener())
    one.produce(b"b")
    fetch_all(cluster)
    assert seen == [2]


async def test_a_write_awaiting_a_sync_completes_once_the_topic_needs_none(cluster) -> None:
    one = cluster.nodes[1]
    one.hold_syncs()
    waiting = one.produce(b"a", acks=1)
    one.replica.configure(replace(one.replica.config, durability=Durability.REPLICATED))
    assert waiting.code is None
    one.produce(b"b")
    assert waiting.code == 0


async def test_a_follower_without_consumers_keeps_batches_in_memory_once_it_leads(cluster) -> None:
    one, two, _ = cluster.nodes.values()
    one.produce(b"a")
    fetch_all(cluster)
    assert (one.replica.has_in_memory(0), two.replica.has_in_memory(0)) == (True, False)
    await cluster.elect(2)
    two.produce(b"b")
    fetch_all(cluster)
    assert (two.replica.has_in_memory(1), two.consume()) == (True, [b"a", b"b"])


async def test_a_follower_keeps_batches_in_memory_only_for_its_own_consumers(cluster) -> None:
    one, two, three = cluster.nodes.values()
    one.produce(b"a")
    fetch_all(cluster)
    assert one.consume() == [b"a"]
    await cluster.elect(2)
    position = FetchPartition(*KEY, -1, 0, -1, -1, 1000)
    assert three.replicas.read(position, 1000, True, near={3}).error_code == 0
    two.produce(b"b")
    fetch_all(cluster)
    assert (one.replica.has_in_memory(1), three.replica.has_in_memory(1)) == (False, True)


async def test_a_partition_without_a_topic_id_in_a_followers_fetch_gets_fenced_leader_epoch(
    cluster: Cluster,
) -> None:
    request, context = cluster.nodes[2].ask()[0], Context()
    longer = request._replace(session_epoch=-1, max_wait_ms=0, partitions=request.partitions * 2)
    cluster.nodes[1].apis.on_fetch(context, longer)
    codes = [each.error_code for each in context.answers[0].partitions]
    assert codes == [0, KafkaErrorCode.FENCED_LEADER_EPOCH]
