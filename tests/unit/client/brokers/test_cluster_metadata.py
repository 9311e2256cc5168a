"""The merged metadata never returns to a former leader."""

from duolog.brokers.pure.cluster_metadata import ClusterMetadata
from duolog_protocol.broker import broker_messages as m

BROKERS = [m.BrokerMetadata(n, "127.0.0.1", 9090 + n, None) for n in (1, 2, 3)]


def response(
    leader: int, epoch: int, *, name: str = "t", topic_id: str = "A", code: int = 0
) -> m.MetadataResponse:
    return m.MetadataResponse(
        "c",
        1,
        BROKERS,
        [m.TopicMetadata(code, name, topic_id, False)],
        [m.PartitionMetadata(0, 0, 0, leader, epoch, (1, 2), (1,), ())],
    )


def merged(*responses: m.MetadataResponse) -> ClusterMetadata:
    found = ClusterMetadata()
    for each in responses:
        found.update(each, whole=False)
    return found


def test_an_older_leader_epoch_is_ignored() -> None:
    metadata = merged(response(1, 5), response(2, 6))
    assert metadata.leader_of("t", 0) == 2
    metadata.update(response(1, 5), whole=False)
    assert metadata.leader_of("t", 0) == 2
    metadata.update(response(3, 6), whole=False)
    assert metadata.leader_of("t", 0) == 3


def test_a_new_topic_id_starts_with_new_leader_epochs() -> None:
    metadata = merged(response(1, 5), response(2, 0, topic_id="B"))
    assert metadata.leader_of("t", 0) == 2


def test_a_leader_that_is_not_a_known_broker_counts_as_no_leader() -> None:
    assert merged(response(9, 1)).leader_of("t", 0) == -1
    assert merged(response(-1, 1)).leader_of("t", 0) == -1
    assert merged(response(1, 1)).leader_of("t", 7) == -1
    assert merged().leader_of("u", 0) == -1


def test_only_a_response_for_all_topics_removes_missing_ones() -> None:
    metadata = merged(response(1, 0), response(1, 0, name="u"))
    assert set(metadata.topics) == {"t", "u"}
    metadata.update(response(1, 0, name="u"), whole=True)
    assert set(metadata.topics) == {"u"}
    assert metadata.version == 3


def test_learn_leader_accepts_only_newer_epochs_of_known_brokers() -> None:
    """KIP-951: the response to a produce or fetch request can name the new leader."""
    metadata = merged(response(1, 5))
    assert not metadata.learn_leader("t", 0, 2, 5), "the epoch is not newer"
    assert not metadata.learn_leader("t", 0, 9, 6), "an unknown broker"
    assert not metadata.learn_leader("t", 1, 2, 6), "an unknown partition"
    assert not metadata.learn_leader("u", 0, 2, 6), "an unknown topic"
    assert metadata.leader_of("t", 0) == 1
    assert metadata.learn_leader("t", 0, 2, 6)
    assert metadata.leader_of("t", 0) == 2
    metadata.update(response(1, 5), whole=False)
    assert metadata.leader_of("t", 0) == 2


def test_partitions_without_a_topic_are_ignored() -> None:
    answer = response(1, 0)
    stray = m.PartitionMetadata(7, 0, 0, 1, 0, (1,), (1,), ())
    metadata = merged(answer._replace(partitions=[*answer.partitions, stray]))
    assert list(metadata.topics["t"].partitions) == [0]
