"""Builds the response that reports one error for a whole request in Kafka's protocol.

Kafka has no general error response, so each API declares its own. This module chooses error codes
after which Kafka's clients retry.
"""

from collections.abc import Callable
from typing import Any, Final

from ..broker import broker_messages as broker
from ..broker.catalog import DECLARED_APIS
from ..error_codes import KafkaErrorCode

_UNREGISTERED: Final[dict[int, int]] = {
    broker.PRODUCE.key: KafkaErrorCode.NOT_LEADER_OR_FOLLOWER,
    broker.INIT_PRODUCER_ID.key: KafkaErrorCode.COORDINATOR_LOAD_IN_PROGRESS,
}
"""Error codes that replace BROKER_NOT_AVAILABLE, by native API key. Kafka's clients retry them."""


def retriable_code(key: int, code: int) -> int:
    """Replace BROKER_NOT_AVAILABLE by an error that Kafka's clients retry.

    Native clients retry BROKER_NOT_AVAILABLE, but Kafka's producers report it to the program.
    """
    return _UNREGISTERED.get(key, code) if code == KafkaErrorCode.BROKER_NOT_AVAILABLE else code


ErrorResponse = Callable[[Any, int, str], Any]
"""(request, error code, text) -> response, both native messages."""

ERROR_RESPONSES: Final[dict[int, ErrorResponse]] = {
    key: api.refusal for key, api in DECLARED_APIS.items() if api.refusal is not None
}
"""By native API key."""
