"""Errors that a test orders for the requests of its program.

    fault = cluster.fail_requests("Produce", "NOT_LEADER_OR_FOLLOWER", topic="orders", count=2)
    ...
    assert fault.count == 2

The brokers refuse the next matching requests as a whole, before they have any effect.
"""

from __future__ import annotations

from collections.abc import Awaitable
from typing import Any, Final

from duolog_protocol.broker.admin_messages import ADMIN_APIS
from duolog_protocol.broker.broker_messages import BROKER_APIS, FetchRequest
from duolog_protocol.broker.consumer_group_messages import CONSUMER_GROUP_APIS
from duolog_protocol.broker.group_messages import GROUP_APIS
from duolog_protocol.broker.transaction_messages import TRANSACTION_APIS, AddPartitionsToTxnRequest
from duolog_protocol.error_codes import KafkaErrorCode
from duolog_protocol.errors import ConfigError, broker_error
from kbroker.server.network.requests import Handler, RequestContext

_APIS: Final = BROKER_APIS | GROUP_APIS | CONSUMER_GROUP_APIS | ADMIN_APIS | TRANSACTION_APIS
_KEYS: Final = {api.name.lower(): key for key, api in _APIS.items()}


class RequestFault:
    """One error for the next requests of one API, created by `RequestFaults.add`."""

    def __init__(self, key: int, error: KafkaErrorCode, topic: str | None, limit: int) -> None:
        self.key = key
        self.error = error
        self.topic = topic
        self.limit = limit
        """Maximum number of requests to refuse."""
        self.count = 0
        """Number of requests refused so far."""

    def matches(self, key: int, message: Any) -> bool:
        """Whether this fault refuses the request."""
        if key != self.key or self.count >= self.limit or _is_from_broker(message):
            return False
        return self.topic is None or _contains(message, self.topic)


class RequestFaults:
    """All faults of a cluster."""

    def __init__(self) -> None:
        self.ordered: list[RequestFault] = []

    def add(self, api: str, error: str | int, topic: str | None, count: int) -> RequestFault:
        """Refuse the next `count` requests. Raises ConfigError for an unknown API or error."""
        key = _KEYS.get(api.lower())
        if key is None:
            names = sorted(each.name for each in _APIS.values())
            raise ConfigError("api", api, f"must be one of {', '.join(names)}")
        fault = RequestFault(key, _error_code(error), topic, count)
        self.ordered.append(fault)
        return fault

    def wrap(self, handlers: dict[int, Handler]) -> dict[int, Handler]:
        """Return handlers that first look for a matching fault."""
        return {key: self._wrapped(key, handler) for key, handler in handlers.items()}

    def _wrapped(self, key: int, handler: Handler) -> Handler:
        def handle(context: RequestContext, message: Any) -> Awaitable[None] | None:
            for fault in self.ordered:
                if fault.matches(key, message):
                    fault.count += 1
                    raise broker_error(fault.error, "the test ordered this error")
            return handler(context, message)

        return handle


def _error_code(error: str | int) -> KafkaErrorCode:
    try:
        return KafkaErrorCode[error.upper()] if isinstance(error, str) else KafkaErrorCode(error)
    except (KeyError, ValueError):
        rule = "must be a name or code of Kafka's errors, such as NOT_LEADER_OR_FOLLOWER"
        raise ConfigError("error", error, rule) from None


def _contains(message: Any, topic: str) -> bool:
    """Whether a field of the message, at any depth, is this text."""
    if isinstance(message, str):
        return message == topic
    return isinstance(message, tuple | list) and any(_contains(each, topic) for each in message)


def _is_from_broker(message: Any) -> bool:
    """Return whether a request is a follower's fetch or a leader's verification."""
    if isinstance(message, AddPartitionsToTxnRequest):
        return all(each.verify_only for each in message.transactions)
    return isinstance(message, FetchRequest) and message.replica_id >= 0
