"""The tables of `duolog top`: their numbers, and how they fit into a terminal."""

from rich.cells import cell_len

from duolog import TopicPartition
from duolog.values import (
    BrokerDescription,
    ClusterDescription,
    GroupDescription,
    LogDirDescription,
    PartitionDescription,
    ReplicaDescription,
    TopicDescription,
)
from duolog_cluster.cli.admin.top_tables import TOPICS, Table, tables, text_of
from duolog_cluster.operations.health.availability import Partition
from duolog_cluster.operations.health.state import ClusterState
from duolog_cluster.operations.samples import Sample

ZERO, ONE = TopicPartition("events", 0), TopicPartition("events", 1)
INTERNAL = TopicPartition("__consumer_offsets", 0)


def sample(time_s: float, end: int, committed: int) -> Sample:
    """A broker with two partitions of `events`, of which the second one has no leader."""
    partitions = [
        PartitionDescription(number, leader_id, 0, (1, 2), (1, 2)[: 2 - number], ())
        for number, leader_id in ((0, 1), (1, -1))
    ]
    topics = [
        TopicDescription("events", "", False, tuple(partitions)),
        TopicDescription(INTERNAL.topic, "", True, tuple(partitions[:1])),
    ]
    logs = ReplicaDescription(ZERO, 3_000, 0), ReplicaDescription(INTERNAL, 500, 0)
    brokers = tuple(BrokerDescription(number, "host", number, None) for number in (1, 2))
    named = [Partition(f"{t.name}-{p.partition}", p, 1) for t in topics for p in t.partitions]
    return Sample(
        time_s,
        ClusterDescription("c", 1, (BrokerDescription(1, "127.0.0.1", 9092, None),)),
        topics,
        starts={ZERO: 10, INTERNAL: 0},
        ends={ZERO: end, INTERNAL: 5},
        log_dirs={1: (LogDirDescription("/data", None, 10_000, 6_000, logs),)},
        groups=[GroupDescription("readers", "Empty", "consumer", "", ())],
        committed={"readers": {ZERO: committed}},
        verdicts=ClusterState(ClusterDescription("c", 1, brokers), named, {}).verdicts(),
    )


def test_rates_are_differences_between_two_samples() -> None:
    found = tables(sample(12.0, end=130, committed=100), sample(10.0, end=110, committed=60))
    assert found["brokers"].rows == [
        {
            "broker": 1,
            "address": "127.0.0.1:9092",
            "role": "controller",
            "leads": 2,
            "size_bytes": 3_500,
            "free_bytes": 6_000,
        },
        {
            "broker": 2,
            "address": None,
            "role": "down",
            "leads": 0,
            "size_bytes": None,
            "free_bytes": None,
        },
    ]
    (topic,) = found["topics"].rows
    assert (topic["records_per_s"], topic["records"], topic["size_bytes"]) == (10, 120, 3_000)
    assert (topic["partitions"], topic["offline"], topic["out_of_sync"]) == (2, 1, 1)
    (group,) = found["groups"].rows
    assert (group["topic"], group["records_per_s"], group["lag"]) == ("events", 20, 30)


def test_the_first_sample_has_no_rates_and_a_new_topic_none_below_zero() -> None:
    first = tables(sample(10.0, end=110, committed=60), None, internal=True)
    assert [each["topic"] for each in first["topics"].rows] == ["__consumer_offsets", "events"]
    assert all(each["records_per_s"] is None for each in first["topics"].rows)
    again = tables(sample(11.0, end=20, committed=0), sample(10.0, end=110, committed=60))
    assert again["topics"].rows[0]["records_per_s"] == 0
    assert again["groups"].rows[0]["records_per_s"] == 0


def topic_rows(*names: str) -> Table:
    row = {
        "partitions": 3,
        "offline": 0,
        "out_of_sync": 0,
        "records_per_s": 1_250,
        "records": 70_000,
        "size_bytes": 2_000_000,
    }
    return Table(TOPICS, [{"topic": name, **row} for name in names])


def test_a_narrow_terminal_gets_fewer_columns_but_complete_numbers() -> None:
    table = topic_rows("events")
    assert text_of(table, 80) == [
        "topic   partitions  offline  out of sync  records/s  records    size",
        "events           3        0            0      1,250   70,000  2.0 MB",
    ]
    assert text_of(table, 40) == [
        "topic   records/s  records    size",
        "events      1,250   70,000  2.0 MB",
    ]
    assert text_of(table, 20) == ["topic   records/s", "events      1,250"]


def test_long_names_are_shortened_and_every_line_fits() -> None:
    table = topic_rows("a-topic-with-a-very-long-name", "日本語のトピック", "bell\a")
    assert text_of(table, 30)[1] == "a-topic-with-a-ver…      1,250"
    assert text_of(table, 80)[3].startswith(r"bell\x07 ")
    for width in range(1, 100):
        assert all(cell_len(line) <= width for line in text_of(table, width)), width


def test_the_number_of_omitted_rows_is_shown() -> None:
    table = topic_rows("a", "b", "c", "d")
    assert [line.split()[0] for line in text_of(table, 80, 4)] == ["topic", "a", "b", "c", "d"]
    assert text_of(table, 80, 3)[-2:] == [text_of(table, 80)[2], "... 2 more"]


def test_a_narrow_terminal_keeps_the_column_with_a_failure() -> None:
    row = dict.fromkeys([each.key for each in TOPICS], 123_456) | {"topic": "orders", "offline": 2}
    assert "offline" in text_of(Table(TOPICS, [row]), 30)[0]


def test_estimates_are_marked() -> None:
    def words(of: Sample, name: str) -> list[str]:
        return text_of(tables(of, None)[name], 200)[1].split()

    partial = sample(10.0, end=130, committed=100)
    whole = partial._replace(starts={ZERO: 10, ONE: 0}, ends={ZERO: 130, ONE: 0})
    assert "120" in words(whole, "topics")
    assert ">=120" in words(partial, "topics")
    assert "<=120" in words(whole._replace(compacted={"events"}), "topics")
    assert "~120" in words(partial._replace(compacted={"events"}), "topics")
    assert ">=30" in words(whole._replace(partial_lags={("readers", "events")}), "groups")
