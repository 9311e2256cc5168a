"""Checks the offsets that a program commits, with a `Consumer` or in a transaction."""

from __future__ import annotations

from collections.abc import Mapping

from duolog_protocol.types import TopicPartition

from ..arguments import entries
from ..values import OffsetAndMetadata


def committed_offsets(
    given: Mapping[TopicPartition, int | tuple[int, str] | OffsetAndMetadata],
) -> dict[TopicPartition, OffsetAndMetadata]:
    """Return the offsets to commit in one form. Raises TypeError, ValueError."""
    found = {}
    for tp, each in entries("offsets", given):
        value = OffsetAndMetadata(*each) if isinstance(each, tuple) else OffsetAndMetadata(each)
        offset = value.offset
        if type(offset) is bool or not isinstance(offset, int) or offset < 0:
            raise ValueError(f"offset must be an integer of at least 0, got {offset!r}")
        found[tp if type(tp) is TopicPartition else TopicPartition(*tp)] = value
    return found
