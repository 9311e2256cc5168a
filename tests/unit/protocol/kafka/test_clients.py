"""Requests that real clients sent, as recorded in `tests/golden/kafka.txt`."""

from pathlib import Path
from typing import Any

import pytest

from duolog_protocol.broker.broker_messages import ProduceRequest
from duolog_protocol.kafka.codec import KafkaCall, KafkaCodec
from duolog_protocol.kafka.layouts import KAFKA_APIS

GOLDEN = Path(__file__).parents[3] / "golden" / "kafka.txt"
LINES = [line.strip() for line in GOLDEN.read_text().splitlines() if not line.startswith("#")]
RECORDED = [
    pytest.param(*LINES[at : at + 3], id=f"{LINES[at]}, {at // 3}")
    for at in range(0, len(LINES), 3)
]
CODEC = KafkaCodec([layout.native_key for layout in KAFKA_APIS.values()], lambda _: None)


def with_bytes(message: Any) -> Any:
    if type(message) is not ProduceRequest:
        return message
    copied = [each._replace(records=bytes(each.records)) for each in message.partitions]
    return message._replace(partitions=tuple(copied))


@pytest.mark.parametrize(("heading", "frame", "message"), RECORDED)
def test_a_request_of_a_real_client_is_read(heading: str, frame: str, message: str) -> None:
    content = bytes.fromhex(frame)
    call = CODEC.read((content, 0, len(content)))
    assert isinstance(call, KafkaCall)
    assert heading.startswith(f"{call.name} ")
    assert repr(with_bytes(call.message)) == message
