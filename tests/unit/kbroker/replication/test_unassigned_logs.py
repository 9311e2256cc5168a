"""The facts that reach the decisions to delete, from real logs and images."""

import shutil
from pathlib import Path

import pytest

from duolog_protocol.types import TopicPartition
from kbroker.metadata.features import NO_FEATURES
from kbroker.metadata.metadata_image import DeletionOrder, PartitionImage
from kbroker.replication.pure.replica_health import LogDefect
from kbroker.storage.repair.comparison import missing_records
from kbroker.storage.repair.set_aside import Cause, Copy

from .replica_support import DELETED, NO_TOPICS, TOPIC_ID, ReplicaHost, image

KEY = TopicPartition("t", 0)
pytestmark = pytest.mark.one_loop


def restart(world):
    world.logs.close(1)
    world.start()
    world.logs.claim_directory(1, "cluster")
    world.logs.read_loss_history("boot")


@pytest.fixture
async def world(tmp_path):
    found = ReplicaHost(tmp_path)
    restart(found)
    await found.lead(3)
    found.produce(b"precious")
    yield found
    found.kill()


def left(world):
    """Return what the directory has of the topic: `log`, or the causes of copies."""
    names = sorted(each.name for each in Path(world.directory).glob("t-*"))
    return ["log" if "." not in each else each.rpartition("-")[2] for each in names]


def with_state(state, *orders, **configs):
    found = image(0, **configs)
    return found._replace(
        topics={"t": found.topics["t"]._replace(partitions={0: state})}, orders=orders
    )


def moved(world, directory_id=None, **changes):
    state = PartitionImage((2,), 2, 9, (2,), 9, 1, 9)._replace(**changes)
    return with_state(state, DeletionOrder(TOPIC_ID, 0, 9, directory_id or world.logs.directory_id))


CASES = {
    "deleted": (lambda _: DELETED, []),
    "created again": (lambda _: image(0, topic_id="B" * 22)._replace(orders=DELETED.orders), []),
    "znode removed": (lambda _: NO_TOPICS, ["unassigned"]),
    "older controller": (lambda _: NO_TOPICS._replace(features=NO_FEATURES), ["stray"]),
    "znode replaced": (lambda _: image(0, topic_id="B" * 22), ["unassigned"]),
    "znode replaced by a lower id": (lambda _: image(0, topic_id="0" * 22), ["unassigned"]),
    "unreadable": (lambda _: NO_TOPICS._replace(unreadable=frozenset("t")), ["log"]),
    "order before its image": (lambda _: image(4)._replace(orders=DELETED.orders), ["log"]),
    "moved": (moved, []),
    "moved without an order": (lambda x: moved(x)._replace(orders=()), ["unassigned"]),
    "moved from another volume": (lambda x: moved(x, "other"), ["unassigned"]),
    "moved after its election": (lambda x: moved(x, unclean_epoch=3), []),
    "moved after a missed election": (lambda x: moved(x, unclean_epoch=4), ["dropped"]),
    "moved with a lost start": (lambda x: moved(x, lost_below=1), ["dropped"]),
}


@pytest.mark.parametrize("is_running", [False, True])
@pytest.mark.parametrize("name", CASES)
async def test_whether_an_unassigned_log_is_deleted_or_kept_does_not_depend_on_it_being_open(
    world, name, is_running
):
    if not is_running:
        restart(world)
    new_image, expected = CASES[name]
    await world.replicas.roles.apply_image(new_image(world))
    assert left(world) == expected
    assert bool(world.logs.loss_history.log_epochs) == ("replaced" in name and not is_running)
    assert world.logs.was_synced(KEY) <= (expected == ["log"])


@pytest.mark.parametrize(("isr", "expected"), [((2,), ["dropped"]), ((1, 2), [])])
async def test_after_an_unclean_election_a_reassigned_log_is_deleted_only_if_it_was_in_sync(
    world, isr, expected
):
    following = PartitionImage((1, 2), 2, 5, isr, 5, 1, 5, unclean_epoch=5)
    await world.replicas.roles.apply_image(with_state(following))
    await world.replicas.roles.apply_image(moved(world, unclean_epoch=5))
    assert left(world) == expected


@pytest.mark.parametrize("dispute", ["refusal", "outdated"])
async def test_a_reassignment_keeps_a_log_with_records_that_the_leader_lacked(world, dispute):
    if dispute == "refusal":
        world.replicas.get(KEY).refusal = "the leader lacks records"
    else:
        world.replicas.faults.on_found(KEY, LogDefect.OUTDATED, "the leader lacks records")
    await world.replicas.roles.apply_image(moved(world))
    assert left(world) == ["dropped"]
    assert not world.replicas.faults.healths


async def test_a_reassignment_deletes_no_log_after_zkserver_was_restored(world):
    world.logs.loss_history.is_ahead = True
    await world.replicas.roles.apply_image(moved(world))
    assert left(world) == ["unassigned"]


async def test_deleting_a_topic_also_deletes_its_offline_and_unopened_logs(world):
    for before in (image(4, cleanup_policy="keep"), CASES["unreadable"][0](world)):
        restart(world)
        await world.replicas.roles.apply_image(before)
        assert left(world) == ["log"]
        await world.replicas.roles.apply_image(DELETED)
        assert left(world) == []
        await world.lead(3)
        world.produce(b"precious")


async def test_deleting_a_topic_also_deletes_records_kept_from_a_former_replica(world):
    await world.replicas.roles.apply_image(moved(world, unclean_epoch=4))
    await world.replicas.roles.apply_image(
        NO_TOPICS._replace(orders=(DeletionOrder("B" * 22), *moved(world).orders))
    )
    assert left(world) == ["dropped"]
    await world.replicas.roles.apply_image(DELETED)
    assert left(world) == []


@pytest.mark.parametrize("number", [0, 1])
async def test_a_log_in_the_wrong_directory_is_moved_aside_and_reported_as_a_loss(world, number):
    both = image(4)
    both.topics["t"].partitions[1] = both.topics["t"].partitions[0]
    await world.replicas.roles.apply_image(both)
    world.produce(b"other", partition=1)
    restart(world)
    shutil.rmtree(f"{world.directory}/t-{1 - number}")
    shutil.copytree(f"{world.directory}/t-{number}", f"{world.directory}/t-{1 - number}")
    await world.replicas.roles.apply_image(both)
    assert [(x.topic, x.partition) for x in world.logs.set_aside.copies.values()] == [("t", number)]
    assert [*world.logs.loss_history.log_epochs] == [("t", 1 - number)]
    assert world.read() == [b"precious"] * (1 - number)


@pytest.mark.parametrize("is_running", [False, True])
async def test_an_empty_log_is_deleted_without_an_order_from_the_controller(world, is_running):
    await world.replicas.roles.apply_image(DELETED)
    await world.lead(4)
    world.replicas.get(KEY).log.create_files()
    if not is_running:
        restart(world)
    await world.replicas.roles.apply_image(NO_TOPICS)
    assert left(world) == []
    dropped = [values for _, event, values in world.log.records if event == "partition_dropped"]
    assert dropped[-1] == {"topic": "t", "partition": 0, "reason": "EMPTY"}


@pytest.mark.parametrize(
    ("harmed", "unclean_epoch", "expected"),
    [
        (None, 5, []),
        ("leader-epoch-checkpoint", 0, ["dropped"]),
        ("leader-epoch-checkpoint", -1, []),
        ("partition.metadata", -1, ["unassigned"]),
    ],
)
async def test_a_closed_reassigned_log_is_kept_if_damaged_files_leave_its_topic_or_epoch_in_doubt(
    world, harmed, unclean_epoch, expected
):
    await world.lead(5)
    world.produce(b"newer")
    restart(world)
    if harmed:
        Path(world.directory, "t-0", harmed).write_text("damaged")
    await world.replicas.roles.apply_image(moved(world, unclean_epoch=unclean_epoch))
    assert left(world) == expected


async def test_a_replica_does_not_lead_after_its_topic_znode_vanished_and_returned(world):
    await world.replicas.roles.apply_image(NO_TOPICS)
    await world.replicas.roles.apply_image(
        with_state(PartitionImage((1, 2), 1, 3, (1, 2), 3, 1, 3))
    )
    assert [*world.logs.loss_history.log_epochs] == [KEY]
    assert not world.replicas.get(KEY).state.is_leader


async def test_a_topic_without_its_settings_keeps_all_records(world):
    found = image(4, retention_ms="1")
    found.topics["t"] = found.topics["t"]._replace(has_settings=False)
    await world.replicas.roles.apply_image(found)
    world.clock.advance(10**12)
    world.logs.deletions.apply_retention(world.replicas.high_watermarks())
    assert world.read() == [b"precious"]


# ---- copies --------------------------------------------------------------------------------------


@pytest.mark.parametrize(
    ("configs", "is_deleted"),
    [
        ({"retention_ms": "60000"}, True),
        ({"retention_ms": "-1"}, False),
        ({"retention_ms": "60000", "cleanup_policy": "compact"}, False),
        ({"retention_ms": "soon"}, False),
        (None, False),
    ],
)
async def test_retention_of_set_aside_records_counts_from_when_they_were_set_aside(
    world, configs, is_deleted
):
    world.clock.advance(10**9)  # the record is old
    await world.replicas.roles.apply_image(moved(world, unclean_epoch=4))
    elsewhere = PartitionImage((2,), 2, 9, (2,), 9, 1, 9)
    for passed_ms, expected in ((60_000, ["dropped"]), (1, [] if is_deleted else ["dropped"])):
        world.clock.advance(passed_ms)
        restart(world)
        await world.replicas.roles.apply_image(
            NO_TOPICS if configs is None else with_state(elsewhere, **configs)
        )
        world.replicas.set_aside.check()
        assert left(world) == expected


async def test_records_saved_by_a_repair_are_kept_until_the_live_log_has_synced_them(world):
    await world.lead(4, durability="replicated")
    world.produce(b"not synced")
    log, path = world.replicas.get(KEY).log, f"{world.directory}/t-0"
    shutil.copytree(path, f"{path}.1-damaged")
    world.logs.set_aside.load()
    (copy,) = world.logs.set_aside.copies
    upkeep = world.replicas.set_aside
    upkeep._ends_in_sync[copy] = 1  # the replica was in sync before the second record
    upkeep.check()
    assert (log.durable_end_offset, log.log_end_offset) == (1, 2)
    assert (left(world), [*upkeep.missing.values()]) == (["log", "damaged"], [1])


async def test_records_saved_by_a_repair_are_kept_if_the_log_is_truncated_during_the_comparison(
    world, monkeypatch
):
    def compare_and_truncate(*arguments):
        missing_count = yield from missing_records(*arguments)
        world.replicas.get(KEY).log.unsynced.generation += 1  # as each truncation does
        return missing_count

    shutil.copytree(f"{world.directory}/t-0", f"{world.directory}/t-0.1-damaged")
    world.logs.set_aside.load()
    with monkeypatch.context() as patch:
        name = "kbroker.replication.repair.set_aside_upkeep.missing_records"
        patch.setattr(name, compare_and_truncate)
        world.replicas.set_aside.check()
    assert left(world) == ["log", "damaged"]
    world.replicas.set_aside.check()
    assert left(world) == ["log"]


async def test_the_log_is_synced_before_set_aside_records_are_compared_with_it(world):
    await world.lead(4, durability="replicated")
    world.produce(b"not synced")
    shutil.copytree(f"{world.directory}/t-0", f"{world.directory}/t-0.1-damaged")
    world.logs.set_aside.load()
    world.replicas.set_aside.check()
    assert left(world) == ["log", "damaged"]
    world.replicas.set_aside.check()
    assert (left(world), world.replicas.get(KEY).log.durable_end_offset) == (["log"], 2)


@pytest.mark.parametrize(
    ("cause", "is_new", "replicas", "policy", "deleted", "is_compacted", "settled"),
    [
        (Cause.DAMAGED, True, (1, 2), "compact", range(1, 2), True, range(3, 6)),
        (Cause.DAMAGED, True, (1, 2), "delete", range(1, 2), False, range(3, 6)),
        (Cause.DAMAGED, False, (1, 2), "compact", range(1, 2), True, ()),
        (Cause.DAMAGED, True, (1,), "compact", range(1, 2), False, ()),
        *[(x, True, (1, 2), "compact", (), False, ()) for x in Cause if x is not Cause.DAMAGED],
    ],
)
async def test_only_records_saved_from_a_damaged_log_may_be_deleted_if_the_live_log_lacks_them(
    world, cause, is_new, replicas, policy, deleted, is_compacted, settled
):
    world.produce(b"second")
    state = PartitionImage(replicas, 1, 6, (1,), 6, 1, 6, unclean_epoch=2, unproven_epoch=3)
    await world.replicas.roles.apply_image(
        with_state(state._replace(lost_below=1), cleanup_policy=policy)
    )
    replica = world.replicas.get(KEY)
    replica.log.advance_log_start_offset(2)
    copy = Copy("name", *KEY, cause, TOPIC_ID, 0, 1, 0, 0, is_new)
    served = world.replicas.set_aside._served(copy, replica)
    assert ([*served.deleted], served.deleted.stop) == ([*deleted], 2)
    assert (served.epochs is not None, [*served.settled_epochs]) == (is_compacted, [*settled])
    assert (served.unclean_epoch, served.end_offset) == (2, 2)


@pytest.mark.parametrize(
    "obstacle",
    ["damage", "truncation", "outside", "undecided", "older epoch", "newer epoch", "0", "B"],
)
async def test_records_saved_by_a_repair_are_kept_while_the_replica_may_lack_records(
    world, obstacle
):
    state = PartitionImage((1, 2), 2, 6, (2,) if obstacle == "outside" else (1, 2), 6, 1, 6)
    found = with_state(state._replace(isr_epochs=(-5, 0)) if obstacle == "undecided" else state)
    found.brokers[2] = found.brokers[1]._replace(broker_id=2)
    await world.replicas.roles.apply_image(found)
    replica = world.replicas.get(KEY)
    if obstacle == "damage":
        world.replicas.faults.on_found(KEY, LogDefect.BATCH, "invalid")
    if obstacle == "truncation":
        replica.log.begin_truncation()
    if obstacle.endswith("epoch"):
        epoch = 7 if obstacle == "older epoch" else 5
        found.topics["t"].partitions[0] = state._replace(leader_epoch=epoch)
    if len(obstacle) == 1:  # the replica is still that of another topic
        replica.topic_id = obstacle * 22
    shutil.copytree(f"{world.directory}/t-0", f"{world.directory}/t-0.1-damaged")
    world.logs.set_aside.load()
    world.replicas.set_aside.check()
    assert (left(world), world.replicas.set_aside.missing) == (["log", "damaged"], {})


@pytest.mark.parametrize("is_new", [False, True])
async def test_an_empty_directory_for_saved_records_is_deleted_only_if_this_process_created_it(
    world, is_new
):
    set_aside = world.logs.set_aside
    if is_new:
        set_aside.move_segments(set_aside.begin("t-0", Cause.DROPPED, None), [])
    else:
        Path(world.directory, "t-0.1-dropped").mkdir()
        set_aside.load()
    world.replicas.set_aside.check()
    assert left(world) == ["log"] + ["dropped"] * (not is_new)


async def test_records_saved_before_a_restart_are_never_assumed_to_be_unacknowledged(world):
    copy = Copy("name", *KEY, Cause.DAMAGED, TOPIC_ID, 0, 1, 0, 0)
    world.replicas.set_aside._ends_in_sync["name"] = 0  # the log has grown since it was in sync
    settled = world.replicas.set_aside._served(copy, world.replicas.get(KEY)).settled_epochs
    assert 0 not in settled


async def test_a_deleted_topics_log_is_removed_when_another_topic_remains_unchanged(world):
    both = image(4)
    other = both.topics["t"]._replace(name="a", topic_id="B" * 22)
    await world.replicas.roles.apply_image(both._replace(topics={"a": other, **both.topics}))
    await world.replicas.roles.apply_image(DELETED._replace(topics={"a": other}))
    assert left(world) == []
