"""Which topics a rebuild brings back, and which replicas survive it."""

import pytest

from duolog import Error
from duolog_cluster.operations.rebuild_plan import plan_rebuild
from kbroker.metadata.inventory import (
    CopiedPartition,
    CopiedTopic,
    FoundLog,
    Inventory,
    MetadataCopy,
)
from kbroker.metadata.metadata_image import NO_LOG, Assignment, LogEnd

OFFSETS = "__consumer_offsets"


def topic(topic_id="A", replicas=(1, 2), name="t"):
    return CopiedTopic(
        name, topic_id, {"segment.ms": "9"}, {0: CopiedPartition(Assignment(replicas), 5)}
    )


def log(topic_id="A", end=(5, 10), partition=0, name="t"):
    return FoundLog(name, partition, topic_id, LogEnd(*end))


def broker(broker_id, *logs, knows=None, version=(0, 1)):
    copy = None if knows is None else MetadataCopy("c", version, {}, {}, {}, {}, knows)
    return Inventory(broker_id, "c", f"d{broker_id}", (1, 1), -1, False, {OFFSETS: 3}, logs, copy)


SURVIVORS = {  # the ends on the brokers 1 to 3, of which 1 and 2 are assigned; replicas, ISR, epoch
    "equal logs": ([(5, 10), (5, 10), None], (1, 2), (1, 2), 1005),
    "the longer log": ([(5, 9), (5, 10), None], (1, 2), (2,), 1005),
    "the later epoch": ([(4, 90), (7, 10), None], (1, 2), (2,), 1007),
    "the first epoch": ([(0, 90), (1, 10), None], (1, 2), (2,), 1005),
    "no logs": ([None, None, None], (1, 2), (1, 2), 1005),
    "a missing log": ([None, (0, 1), None], (1, 2), (2,), 1005),
    "a damaged log": ([NO_LOG, None, None], (1, 2), (2,), 1005),
    "only damaged logs": ([NO_LOG, NO_LOG, None], (1, 2), (1, 2), 1005),
    "an expired log ahead": ([(5, 9), (-1, 10), None], (1, 2), (2,), 1005),
    "an expired log level": ([(5, 10), (-1, 10), None], (1, 2), (1,), 1005),
    "an expired log behind": ([(5, 11), (-1, 10), None], (1, 2), (1,), 1005),
    "a former replica": ([(5, 9), (5, 9), (5, 10)], (1, 2), (1, 2), 1005),
    "an old former replica": ([(3, 9), (3, 9), (4, 10)], (1, 2), (1, 2), 1005),
    "a move after the copy": ([(5, 9), (5, 9), (6, 10)], (1, 2, 3), (3,), 1006),
}


@pytest.mark.parametrize("case", SURVIVORS)
def test_the_surviving_replicas(case):
    ends, *wanted = SURVIVORS[case]
    logs = [[log(end=end)] if end else [] for end in ends]
    found = [broker(n, *each, knows=[topic()]) for n, each in enumerate(logs, 1)]
    ((rebuilt, isrs),) = plan_rebuild(found, ()).topics
    (partition,) = rebuilt.partitions.values()
    assert [partition.assignment.replicas, isrs[0], partition.leader_epoch] == wanted


KNOWN, COMPACT = {"segment.ms": "9"}, {"cleanup.policy": "compact"}
TOPICS = {  # the inventories; by topic id, the settings and the replicas of each partition
    "deleted": ([broker(1, log(), knows=[topic()]), broker(2, knows=[], version=(0, 2))], {}),
    "a copy after a rebuild is newer": (
        [broker(1, knows=[topic()], version=(0, 9)), broker(2, knows=[topic("B")], version=(1, 1))],
        {"B": (KNOWN, [(1, 2)])},
    ),
    "created after the copy": (
        [broker(1, log(), log("B", name="u"), knows=[topic()])],
        {"A": (KNOWN, [(1, 2)]), "B": (None, [(1,)])},
    ),
    "created again after the copy": ([broker(1, log("B"), knows=[topic()])], {"B": (None, [(1,)])}),
    "a leftover of the name": (
        [broker(1, log("B")), broker(2, knows=[topic()])],
        {"A": (KNOWN, [(1, 2)])},
    ),
    "no copies, and most logs win": (
        [broker(1, log("B")), broker(2, log("B")), broker(3, log())],
        {"B": (None, [(1, 2)])},
    ),
    "partitions after the copy": (
        [broker(1, log(), knows=[topic()]), broker(2, log(), log(partition=2)), broker(3)],
        {"A": (KNOWN, [(1, 2), (1, 2), (2,)])},
    ),
    "offsets without a copy": ([broker(1, log(name=OFFSETS))], {"A": (COMPACT, [(1,)] * 3)}),
    "offsets with a copy": ([broker(1, knows=[topic(name=OFFSETS)])], {"A": (KNOWN, [(1, 2)])}),
}


@pytest.mark.parametrize("case", TOPICS)
def test_the_topics(case):
    found, wanted = TOPICS[case]
    assert wanted == {
        each.topic_id: (each.configs, [x.assignment.replicas for x in each.partitions.values()])
        for each, _ in plan_rebuild(found, ()).topics
    }


def test_a_broker_with_replicas_is_missing_until_it_is_excluded():
    plan = plan_rebuild([broker(1, knows=[topic(replicas=(3, 2))])], [3])
    assert (plan.missing, plan.excluded, plan.topics[0].isrs) == ([2], [3], {0: (3, 2)})


def test_a_repeated_inventory_without_a_copy_gives_an_empty_cluster():
    plan = plan_rebuild([broker(1), broker(1)], ())
    assert (plan.newest[:2], [*plan.inventories], plan.topics) == (("c", (0, 0)), [1], [])


@pytest.mark.parametrize(
    ("second", "text"),
    [
        (
            broker(2)._replace(cluster_id="b"),
            "broker 2 belongs to cluster b, but broker 1 belongs to c",
        ),
        (
            broker(2)._replace(cluster_id="d"),
            "broker 2 belongs to cluster d, but broker 1 belongs to c",
        ),
        (broker(1)._replace(directory_id="a"), "two data directories claim to be broker 1"),
        (broker(1)._replace(directory_id="z"), "two data directories claim to be broker 1"),
        (broker(3), "broker 3 is running"),
    ],
)
def test_contradictions_are_refused(second, text):
    with pytest.raises(Error, match=text):
        plan_rebuild([broker(1), second], [3])
