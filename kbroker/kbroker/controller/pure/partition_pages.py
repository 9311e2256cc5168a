"""Selects the partitions for one page of a DescribeTopicPartitions response. No I/O.

Source: Kafka `DescribeTopicPartitionsRequestHandler`; KIP-966.
"""

from typing import Final

from duolog_protocol.broker.cluster_messages import (
    DescribedPartition,
    DescribedTopic,
    DescribeTopicPartitionsRequest,
    DescribeTopicPartitionsResponse,
    PartitionCursor,
    VisibleTopicsRequest,
)
from duolog_protocol.error_codes import KafkaErrorCode
from duolog_protocol.errors import InvalidRequestError
from duolog_protocol.kafka.conversions import NO_OPERATIONS, TOPIC_OPERATIONS

from ...metadata.metadata_image import NO_LEADER, MetadataImage, PartitionImage
from ...metadata.topic_rules.topic_names import INTERNAL_TOPICS, name_problem

MAX_PARTITIONS: Final = 2000
"""Maximum size of a page, as with Kafka's default of `max.request.partition.size.limit`."""


def page_of(
    image: MetadataImage,
    request: DescribeTopicPartitionsRequest,
    max_partitions: int = MAX_PARTITIONS,
) -> DescribeTopicPartitionsResponse:
    """Return one page of a DescribeTopicPartitions response (KIP-966).

    The request's cursor has the topic and partition at which the page begins, and the response's
    has those of the next page. A request without topics asks for all. Raises InvalidRequestError.
    """
    asked = {requested.name for requested in request.topics}
    first_name, first_number = request.cursor or ("", 0)
    if first_number < 0 or (asked and request.cursor and first_name not in asked):
        raise InvalidRequestError(
            f"the cursor {first_name[:249]!r}, {first_number} does not refer to a partition in "
            "the request"
        )
    names = sorted([name for name in asked or image.topics if name >= first_name])

    # A VisibleTopicsRequest comes from a client that may not see every topic. A forbidden topic
    # gets an error only if the client has named it, so that a listing reveals no names.
    denied: list[DescribedTopic] = []
    if isinstance(request, VisibleTopicsRequest):
        hidden = {name for name in names if not request.is_visible(name)}
        names = [name for name in names if name not in hidden]
        code = int(KafkaErrorCode.TOPIC_AUTHORIZATION_FAILED)
        denied = [
            DescribedTopic(code, name, "", False, (), NO_OPERATIONS)
            for name in sorted(hidden & asked)
        ]

    # The limit counts partitions, so a page can end in the middle of a topic.
    room_count = max(min(request.response_partition_limit, max_partitions), 1)
    described: list[DescribedTopic] = []
    cursor = None
    for name in names:
        if not room_count:
            cursor = PartitionCursor(name, 0)
            break
        topic = image.topics.get(name)
        if topic is None:
            described.append(_missing(name))
            continue

        start = first_number if name == first_name else 0
        numbers = [number for number in sorted(topic.partitions) if number >= start]
        page = tuple(
            [_described(image, number, topic.partitions[number]) for number in numbers[:room_count]]
        )
        is_internal = name in INTERNAL_TOPICS
        described.append(
            DescribedTopic(0, name, topic.topic_id, is_internal, page, TOPIC_OPERATIONS)
        )
        if len(numbers) > room_count:
            cursor = PartitionCursor(name, numbers[room_count])
            break
        room_count -= len(page)
    return DescribeTopicPartitionsResponse((*described, *denied), cursor)


def _missing(name: str) -> DescribedTopic:
    code = KafkaErrorCode.UNKNOWN_TOPIC_OR_PARTITION
    if name_problem(name) is not None:
        code = KafkaErrorCode.INVALID_TOPIC_EXCEPTION
    return DescribedTopic(int(code), name, "", name in INTERNAL_TOPICS, (), TOPIC_OPERATIONS)


def _described(image: MetadataImage, number: int, state: PartitionImage) -> DescribedPartition:
    leader_id = state.leader_id if state.leader_id in image.brokers else NO_LEADER
    return DescribedPartition(
        error_code=0,
        partition_index=number,
        leader_id=leader_id,
        leader_epoch=state.leader_epoch,
        replica_nodes=state.replicas,
        isr_nodes=state.isr,
        eligible_leader_replicas=tuple([broker_id for broker_id, _ in state.eligible]),
        last_known_elr=(),
        offline_replicas=tuple(
            [replica for replica in state.replicas if replica not in image.brokers]
        ),
    )
