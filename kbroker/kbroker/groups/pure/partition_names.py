"""Two type aliases for committed offsets: a topic with a partition, and a lookup of topic ids."""

from collections.abc import Callable

PartitionName = tuple[str, int]
"""A topic and the number of a partition."""
TopicIds = Callable[[str], bytes | None]
"""Returns the id of a topic: None if it does not exist, `NO_TOPIC_ID` if the id is unknown."""
