"""Groups are loaded, kept in the log, and moved."""

import asyncio

import pytest

from duolog_protocol.batches.records import BatchBuilder
from duolog_protocol.broker import group_messages as gm
from duolog_protocol.error_codes import KafkaErrorCode
from duolog_runtime.clocks import RealClock
from kbroker.coordinator import coordinator_host
from kbroker.groups.pure.coordinator import PartitionCoordinator
from tests.harness.waits import until

from ..group_server_support import GroupServer, MemoryTopic, serving

STABLE_FETCH = gm.OffsetFetchRequest((gm.OffsetFetchGroup("g", None, -1, None),), True)


def commit(group_id: str, offset: int, *, topic: str = "a") -> gm.OffsetCommitRequest:
    partition = gm.OffsetCommitPartition(topic, 0, offset, -1, None)
    return gm.OffsetCommitRequest(group_id, -1, "", None, -1, (partition,))


async def offset_of(server: GroupServer, group_id: str, topic: str = "a") -> int:
    wanted = gm.OffsetFetchGroup(group_id, None, -1, (gm.TopicPartitionName(topic, 0),))
    answer = await server.ask(gm.OFFSET_FETCH, gm.OffsetFetchRequest((wanted,), True))
    assert answer.groups[0].error_code == 0
    return int(answer.groups[0].partitions[0].offset)


def join(member_id: str = "", session_ms: int = 60_000) -> gm.JoinGroupRequest:
    protocols = (gm.JoinGroupProtocol("range", b""),)
    return gm.JoinGroupRequest(
        "g", session_ms, 60_000, member_id, None, "consumer", protocols, None, False, True
    )


async def stable(server: GroupServer, session_ms: int = 60_000) -> str:
    """The member of a stable group."""
    joined = await server.ask(gm.JOIN_GROUP, join(session_ms=session_ms))
    member_id = str(joined.member_id)
    assignment = gm.SyncGroupAssignment(member_id, b"all")
    request = gm.SyncGroupRequest("g", 1, member_id, None, None, None, (assignment,))
    assert (await server.ask(gm.SYNC_GROUP, request)).assignment == b"all"
    return member_id


async def test_a_restarted_broker_continues_where_the_log_ends() -> None:
    topic = MemoryTopic()
    async with serving(topic) as server:
        for offset in range(100):
            await server.ask(gm.OFFSET_COMMIT, commit(f"g{offset % 7}", offset))
        member_id = await stable(server)
    async with serving(topic) as server:
        assert [await offset_of(server, f"g{number}") for number in range(7)] == [
            98,
            99,
            93,
            94,
            95,
            96,
            97,
        ]
        beat = gm.HeartbeatRequest("g", 1, member_id, None)
        assert await server.ask(gm.HEARTBEAT, beat) == (0,)


async def test_commits_of_one_turn_of_the_loop_are_appended_together() -> None:
    async with serving(MemoryTopic(1)) as server:
        sent = [server.send(gm.OFFSET_COMMIT, commit(f"g{each}", each)) for each in range(100)]
        for each in sent:
            assert (await each.answered()).partitions[0].error_code == 0
        assert server.topic.appends_count == 1


async def test_commits_do_not_wait_for_each_other() -> None:
    async with serving() as server:
        server.topic.held = []
        sent = []
        for offset in range(3):
            sent.append(server.send(gm.OFFSET_COMMIT, commit("g", offset)))
            await until(lambda: len(server.topic.held or ()) == len(sent))
        server.topic.release()
        assert [(await each.answered()).partitions[0].error_code for each in sent] == [0, 0, 0]
        assert await offset_of(server, "g") == 2


async def test_a_stable_fetch_waits_for_earlier_commits_but_not_for_later_ones() -> None:
    async with serving() as server:
        held = server.topic.held = []
        server.send(gm.OFFSET_COMMIT, commit("g", 1))
        await until(lambda: len(held) == 1)
        fetch = server.send(gm.OFFSET_FETCH, STABLE_FETCH)
        server.send(gm.OFFSET_COMMIT, commit("g", 2))
        await until(lambda: len(held) == 2)
        assert await offset_of(server, "g", topic="b") == -1
        assert not fetch.answers

        held[0]()
        [partition] = (await fetch.answered()).groups[0].partitions
        assert (partition.offset, partition.error_code) == (1, 0)


async def test_a_waiting_fetch_gets_no_offsets_from_a_former_coordinator() -> None:
    async with serving(MemoryTopic(1)) as server:
        server.send(gm.OFFSET_COMMIT, commit("g", 1))
        fetch = server.send(gm.OFFSET_FETCH, STABLE_FETCH)
        server.coordinator.on_lost(0)
        assert (await fetch.answered()).groups[0].error_code == KafkaErrorCode.NOT_COORDINATOR


async def test_a_refused_append_is_reported_to_the_client() -> None:
    async with serving() as server:
        server.topic.refusal = KafkaErrorCode.NOT_ENOUGH_REPLICAS
        answer = await server.ask(gm.OFFSET_COMMIT, commit("g", 1))
        assert answer.partitions[0].error_code == KafkaErrorCode.COORDINATOR_NOT_AVAILABLE
        assert await offset_of(server, "g") == -1


async def test_while_groups_load_clients_are_told_to_wait() -> None:
    server = GroupServer(MemoryTopic(1), RealClock())
    server.coordinator.on_gained(0, 1)  # nothing loads, because `run` does not
    loading = KafkaErrorCode.COORDINATOR_LOAD_IN_PROGRESS
    assert (await server.ask(gm.OFFSET_COMMIT, commit("g", 1))).partitions[0].error_code == loading
    assert (await server.ask(gm.JOIN_GROUP, join())).error_code == loading
    sync = gm.SyncGroupRequest("g", 1, "m", None, None, None, ())
    rejoin = KafkaErrorCode.REBALANCE_IN_PROGRESS
    assert (await server.ask(gm.SYNC_GROUP, sync)).error_code == rejoin
    beat = gm.HeartbeatRequest("g", 1, "m", None)
    assert (await server.ask(gm.HEARTBEAT, beat)).error_code == 0
    listed = await server.ask(gm.LIST_GROUPS, gm.ListGroupsRequest((), ()))
    assert listed.error_code == loading
    server.coordinator.stop()
    stopped = KafkaErrorCode.COORDINATOR_NOT_AVAILABLE
    assert (await server.ask(gm.JOIN_GROUP, join())).error_code == stopped
    listed = await server.ask(gm.LIST_GROUPS, gm.ListGroupsRequest((), ()))
    assert listed.error_code == stopped


async def test_a_long_log_is_loaded_in_portions() -> None:
    topic = MemoryTopic(1)
    async with serving(topic) as server:
        sent = [server.send(gm.OFFSET_COMMIT, commit(f"g{each}", each)) for each in range(1_000)]
        for each in sent:
            await each.answered()
    server = GroupServer(topic, RealClock())
    turns = 0
    task = asyncio.ensure_future(server.coordinator.run())
    server.coordinator.on_gained(0, 1)
    while server.coordinator.is_loading:
        turns += 1
        await asyncio.sleep(0)
    assert turns > 1_000 / coordinator_host.APPLIED_AT_ONCE
    assert await offset_of(server, "g432") == 432
    task.cancel()
    await asyncio.wait({task})


async def test_a_partition_that_moves_takes_its_groups_along() -> None:
    async with serving() as server:
        await stable(server)
        waiting = server.send(gm.JOIN_GROUP, join())
        partition = server.coordinator.partition_of("g")
        server.coordinator.on_lost(partition)
        elsewhere = KafkaErrorCode.NOT_COORDINATOR
        assert (await waiting.answered()).error_code == elsewhere
        assert (await server.ask(gm.JOIN_GROUP, join())).error_code == elsewhere
        server.coordinator.on_gained(partition, 7)
        await server.coordinator.wait_until_loaded(partition)
        [group] = (await server.ask(gm.LIST_GROUPS, gm.ListGroupsRequest((), ()))).groups
        assert group == ("g", "consumer", "Stable", "classic")


async def test_the_next_epoch_of_the_same_leader_does_not_interrupt_the_coordinator() -> None:
    async with serving() as server:
        partition = server.coordinator.partition_of("g")
        before = server.coordinator.find_partition(partition)
        server.coordinator.on_gained(partition, 2)
        assert server.coordinator.find_partition(partition) is before
        server.coordinator.on_gained(partition, 4)
        assert server.coordinator.is_loading


async def test_an_acknowledgement_after_the_move_still_reaches_the_client() -> None:
    async with serving() as server:
        server.topic.held = []
        sent = server.send(gm.OFFSET_COMMIT, commit("g", 5))
        await until(lambda: bool(server.topic.held))
        partition = server.coordinator.partition_of("g")
        server.coordinator.on_lost(partition)
        server.coordinator.on_gained(partition, 8)
        await server.coordinator.wait_until_loaded(partition)
        server.topic.release()
        assert (await sent.answered()).partitions[0].error_code == 0
        assert await offset_of(server, "g") == 5


async def test_a_failed_read_is_repeated(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(coordinator_host, "READ_RETRY_SECONDS", 0)
    topic = MemoryTopic(1)
    async with serving(topic) as server:
        await server.ask(gm.OFFSET_COMMIT, commit("g", 5))
        topic.read_errors = [OSError("disk on fire")]
        await server.gain_all()
        assert await offset_of(server, "g") == 5
        assert "group_load_failed" in server.log.events


async def test_records_that_nobody_understands_are_left_out() -> None:
    topic = MemoryTopic(1)
    async with serving(topic) as server:
        await server.ask(gm.OFFSET_COMMIT, commit("g", 5))
        builder = BatchBuilder()
        builder.append(1, b"\0\x01\0\xff", b"")
        builder.append(1, b"\0\x09new", b"")
        topic.append(0, builder.build(), lambda _code: None)
        await server.gain_all()
        assert await offset_of(server, "g") == 5
        [unreadable] = [
            values for _, event, values in server.log.records if event == "group_records_unreadable"
        ]
        assert unreadable["count"] == 1


async def test_a_member_without_heartbeats_is_removed() -> None:
    async with serving() as server:
        await stable(server, session_ms=20)
        groups = server.coordinator.find("g")
        assert isinstance(groups, PartitionCoordinator)
        await until(lambda: groups.describe_group("g").state == "Empty")


class JumpingClock(RealClock):
    """A machine that was suspended."""

    def __init__(self) -> None:
        self.jumped_ms = 0

    def now_ms(self) -> int:
        return super().now_ms() + self.jumped_ms


async def test_heartbeats_that_arrived_during_a_stall_are_read_before_sessions_expire() -> None:
    clock = JumpingClock()
    async with serving(clock=clock) as server:
        member_id = await stable(server, session_ms=1_000)
        clock.jumped_ms = 60_000
        server.coordinator._arm_timer()  # the loop wakes up
        await until(lambda: "group_timers_late" in server.log.events)
        beat = gm.HeartbeatRequest("g", 1, member_id, None)
        assert (await server.ask(gm.HEARTBEAT, beat)).error_code == 0
        await until(lambda: not server.coordinator._is_catching_up)
        assert (await server.ask(gm.HEARTBEAT, beat)).error_code == 0


async def test_offsets_of_deleted_topics_are_removed() -> None:
    async with serving() as server:
        await server.ask(gm.OFFSET_COMMIT, commit("g", 1))
        await server.ask(gm.OFFSET_COMMIT, commit("g", 2, topic="b"))
        server.coordinator.on_topics_deleted(frozenset({"a"}))
        await until(lambda: server.topic.appends_count == 3)
        await server.ask(gm.OFFSET_COMMIT, commit("g", 3, topic="b"))
        assert [await offset_of(server, "g", topic) for topic in ("a", "b")] == [-1, 3]


OLD_ID, NEW_ID = "b" * 21 + "A", "c" * 21 + "A"


@pytest.mark.parametrize("retention_ms", [-1, 60_000])
@pytest.mark.parametrize("current_id", [NEW_ID, None])
async def test_offsets_of_a_topic_that_was_deleted_without_a_coordinator_are_removed(
    retention_ms: int, current_id: str | None
) -> None:
    async with serving() as server:
        server.topic.topic_ids["a"] = OLD_ID
        await server.ask(gm.OFFSET_COMMIT, commit("g", 5)._replace(retention_ms=retention_ms))
        server.topic.topic_ids["a"] = current_id
        await server.gain_all()
        assert await offset_of(server, "g") == -1
        await until(lambda: not any(each.groups for each in server.coordinator.coordinators))
        assert "offsets_of_missing_topic" in server.log.events


async def test_a_commit_to_the_new_topic_survives_the_clean_up_for_the_deleted_one() -> None:
    async with serving() as server:
        server.topic.topic_ids["a"] = OLD_ID
        await server.ask(gm.OFFSET_COMMIT, commit("g", 5))
        server.topic.topic_ids["a"] = NEW_ID
        assert await offset_of(server, "g") == -1
        await server.ask(gm.OFFSET_COMMIT, commit("g", 1))
        await server.coordinator.clean_up(frozenset({"a"}))
        await server.ask(gm.OFFSET_COMMIT, commit("g", 3, topic="b"))
        assert await offset_of(server, "g") == 1


async def test_a_new_coordinator_with_old_metadata_keeps_the_offsets_of_a_new_topic() -> None:
    async with serving() as server:
        server.topic.topic_ids["a"] = server.topic.unread_topic_ids["a"] = NEW_ID
        await server.ask(gm.OFFSET_COMMIT, commit("g", 5))
        server.topic.topic_ids["a"] = OLD_ID
        await server.gain_all()
        assert await offset_of(server, "g") == 5


async def test_partitions_load_in_different_turns_of_the_loop_and_free_their_old_state() -> None:
    async with serving() as server:
        for number in range(20):
            await server.ask(gm.OFFSET_COMMIT, commit(f"g{number}", 5))
        old = [each for each in server.coordinator.coordinators if each.groups]
        loading, counts = asyncio.ensure_future(server.gain_all()), set()
        while not loading.done():
            await asyncio.sleep(0)
            counts.add(sum(bool(each.groups) for each in server.coordinator.coordinators))
        assert len(old) > 1 and counts == set(range(len(old) + 1))
        assert not any(each.groups for each in old)
