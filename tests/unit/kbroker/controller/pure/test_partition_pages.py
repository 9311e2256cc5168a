"""The pages of DescribeTopicPartitions."""

import pytest

from duolog_protocol.broker.cluster_messages import PartitionCursor, TopicName, VisibleTopicsRequest
from duolog_protocol.errors import InvalidRequestError
from kbroker.controller.pure.partition_pages import page_of
from kbroker.metadata.metadata_image import MetadataImage, PartitionImage, TopicImage

STATE = PartitionImage((1,), 1, 0, (1,), 0, 0, 0)
TOPICS = {
    name: TopicImage(name, "A" * 22, dict.fromkeys(range(count), STATE), {})
    for name, count in {"c": 1, "hidden": 5, "a": 3, "z": 2}.items()
}


def page(cursor, *names):
    request = VisibleTopicsRequest(tuple(map(TopicName, names)), 2, cursor)
    request.is_visible = lambda name: name != "hidden"
    topics, following = page_of(MetadataImage("c", 1, {}, TOPICS), request)
    found = {x.name: x.error_code or [p.partition_index for p in x.partitions] for x in topics}
    return found, following


def test_pages_have_each_visible_partition_once_and_no_cursor_names_a_hidden_topic():
    assert page(None) == ({"a": [0, 1]}, ("a", 2))
    assert page(PartitionCursor("a", 2)) == ({"a": [2], "c": [0]}, ("z", 0))
    assert page(PartitionCursor("z", 0)) == ({"z": [0, 1]}, None)


def test_named_topics_get_their_errors():
    assert page(None, "hidden", "b", "c", "?") == ({"?": 17, "b": 3, "c": [0], "hidden": 29}, None)
    with pytest.raises(
        InvalidRequestError, match="the cursor 'z', 0 does not refer to a partition"
    ):
        page(PartitionCursor("z", 0), "a")
