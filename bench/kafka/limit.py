"""A kbroker that answers repeated Produce and OffsetCommit requests from memory and stores nothing.

    python -m bench.kafka.limit [FLAGS OF KBROKER]

Its rate is the limit for any broker in this interpreter: it only reads, looks up and writes.
`shapes` measures it beside the shapes with small requests.
"""

import sys
from typing import Any, Final

from duolog_protocol.broker.broker_messages import (
    PRODUCE,
    ProducePartitionResponse,
    ProduceResponse,
)
from duolog_protocol.broker.group_messages import (
    OFFSET_COMMIT,
    OffsetCommitResponse,
    PartitionResult,
)
from kbroker.__main__ import main
from kbroker.apis.data_apis import DataApis
from kbroker.network.connections import Connections

_APIS: Final = {PRODUCE.key.to_bytes(2, "big"), (8).to_bytes(2, "big")}
"""Kafka's keys of Produce and OffsetCommit."""
_serve: Final = Connections._on_frames
_sizes: Final[dict[object, int]] = {}
"""By connection: the end of the repeated part of its requests."""
_responses: Final[dict[bytes, tuple[bytes, bytes]]] = {}
"""By the repeated part: the response before and after its correlation id."""


def _learn(connections: Any, link: object, frame: Any) -> tuple[bytes, bytes]:
    buffer, start, end = frame
    call = connections._kafka_codec.read(frame)
    partitions = call.message.partitions
    message: Any = OffsetCommitResponse(tuple([PartitionResult(x[0], x[1], 0) for x in partitions]))
    if call.key != OFFSET_COMMIT.key:
        ((topic, number, batch),) = partitions
        message = ProduceResponse((ProducePartitionResponse(topic, number, 0, None, 0, -1, 0),))
        end = buffer.find(batch, start) - (1 if len(batch) < 127 else 2)  # its length
    response = b"".join(connections._kafka_codec.response(call, message))
    _sizes[link] = end - start
    found = _responses[buffer[start + 8 : end]] = response[:4], response[8:]
    return found


def _answer(connections: Any, link: Any, frames: list[Any]) -> None:
    pieces: list[Any] = []
    for frame in frames:
        buffer, start = frame[:2]
        found = _responses.get(buffer[start + 8 : start + _sizes.get(link, 0)])
        if found is None:
            if buffer[start : start + 2] not in _APIS:
                _serve(connections, link, [frame])
                continue
            found = _learn(connections, link, frame)
        pieces += found[0], buffer[start + 4 : start + 8], found[1]
    link.write(pieces)


if __name__ == "__main__":
    Connections._on_frames = _answer  # type: ignore[assignment]
    DataApis.new_fast_paths = None  # type: ignore[assignment]
    sys.exit(main())
