"""Produce requests of version 7 with one batch, for generators that need no client library."""

import struct


def produce_request(topic: bytes, partition: int, batch: bytes) -> bytes:
    """Return the frame of a request with acks=all."""
    header = struct.pack(">hhih", 0, 7, 1, 0)  # without a client id
    options = struct.pack(">hhi", -1, -1, 30_000)  # no transaction, acks=all, the timeout
    topics = struct.pack(">ih", 1, len(topic)) + topic
    partitions = struct.pack(">iii", 1, partition, len(batch)) + batch
    body = header + options + topics + partitions
    return struct.pack(">i", len(body)) + body


def response_layout(topic: bytes) -> tuple[int, int]:
    """Return the size of a response's frame, and the position of the low byte of its error code."""
    return 52 + len(topic), 23 + len(topic)
