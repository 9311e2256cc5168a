"""The types by which committed offsets refer to partitions and to the ids of topics."""

from __future__ import annotations

from collections.abc import Callable

PartitionName = tuple[str, int]
"""A topic and the number of a partition."""
TopicIds = Callable[[str], bytes | None]
"""Returns the id of a topic: None if it does not exist, `NO_TOPIC_ID` if the id is unknown."""
