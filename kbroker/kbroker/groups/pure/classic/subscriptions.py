"""Decodes the topics to which the members of a classic consumer group subscribe.

Each member sends its subscription in JoinGroup, as bytes with these fields:

    subscription = version i16 | topics array of string | fields of later versions

Every version begins with the fields of version 0, so this module can read later versions too.

Source: Kafka `ConsumerProtocolSubscription.json`, `GroupMetadata.computeSubscribedTopics`.
"""

from collections.abc import Iterable
from typing import Final

CONSUMER_PROTOCOL_TYPE: Final = "consumer"


def subscribed_topics(subscriptions: Iterable[bytes]) -> frozenset[str] | None:
    """Return the topics of all subscriptions, or None if one of them cannot be decoded."""
    topics: set[str] = set()
    try:
        for subscription in subscriptions:
            topics.update(_topics(subscription))
    except ValueError:
        return None
    return frozenset(topics)


def _topics(subscription: bytes) -> Iterable[str]:
    count = int.from_bytes(subscription[2:6], "big", signed=True)
    position = 6
    if not 0 <= count <= len(subscription) - position:
        raise ValueError(count)
    for _ in range(count):
        start = position + 2
        position = start + int.from_bytes(subscription[position:start], "big", signed=True)
        if not start <= position <= len(subscription):
            raise ValueError(position)
        yield subscription[start:position].decode()
