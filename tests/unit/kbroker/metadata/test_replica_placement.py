"""Where the replicas of new partitions go."""

from kbroker.metadata.topic_rules.replica_placement import by_alternating_rack, place_replicas

RACKS: dict[int, str | None] = {0: "r1", 1: "r3", 2: "r3", 3: "r2", 4: "r2", 5: "r1"}


def test_replicas_are_spread_evenly_and_never_twice_on_a_broker() -> None:
    for count in range(1, 6):
        brokers = dict.fromkeys(range(10, 10 + count))
        for factor in range(1, count + 1):
            for start in range(count):
                found = place_replicas(brokers, range(4 * count), factor, start, 1)
                assert all(len(set(replicas)) == factor for replicas in found.values())
                leaders = [replicas[0] for replicas in found.values()]
                assert {leaders.count(broker) for broker in brokers} == {4}


def test_kafkas_example_without_racks() -> None:
    """Five brokers, ten partitions, three replicas: the table in Kafka's AdminUtils."""
    found = place_replicas(dict.fromkeys(range(5)), range(10), 3, 0, 0)
    assert found[0] == (0, 1, 2)
    assert found[4] == (4, 0, 1)
    assert found[5] == (0, 2, 3)
    assert found[9] == (4, 1, 2)


def test_kafkas_example_with_racks() -> None:
    """Six brokers in three racks: the lists in Kafka's AdminUtils."""
    assert by_alternating_rack(RACKS) == [0, 3, 1, 5, 4, 2]
    found = place_replicas(RACKS, range(7), 3, 0, 0)
    assert list(found.values()) == [
        (0, 3, 1),
        (3, 1, 5),
        (1, 5, 4),
        (5, 4, 2),
        (4, 2, 0),
        (2, 0, 3),
        (0, 4, 2),
    ]


def test_every_rack_has_a_replica_before_one_has_two() -> None:
    for factor in range(1, 7):
        for replicas in place_replicas(RACKS, range(30), factor, 2, 3).values():
            assert len(set(replicas)) == factor
            assert len({RACKS[each] for each in replicas}) == min(factor, 3)


def test_racks_are_ignored_if_a_broker_has_none() -> None:
    partly = {**RACKS, 5: None}
    without = dict.fromkeys(RACKS)
    assert place_replicas(partly, range(9), 3, 1, 1) == place_replicas(without, range(9), 3, 1, 1)


def test_added_partitions_continue_where_the_others_end() -> None:
    brokers = dict.fromkeys(range(3))
    whole = place_replicas(brokers, range(5), 1, 1, 0)
    added = place_replicas(brokers, range(3, 5), 1, 1, 0)
    assert added == {number: whole[number] for number in (3, 4)}
