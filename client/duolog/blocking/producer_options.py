"""The settings of `BlockingProducer`, for type checkers. A test compares them with `Producer`'s."""

import random
from ssl import SSLContext
from typing import TypedDict

from duolog_runtime.security.token_provider import TokenProvider

from ..clock import Clock
from ..producer.producer import Partitioner


class ProducerOptions(TypedDict, total=False):
    """All settings but the serializers, from which a checker infers the class's type arguments."""

    bootstrap_servers: str | list[str]
    client_id: str | None
    acks: str | int
    enable_idempotence: bool | None
    transactional_id: str | None
    transaction_timeout_ms: int
    linger_ms: int
    batch_size: int
    buffer_memory: int
    max_request_size: int
    compression_type: str | None
    delivery_timeout_ms: int
    request_timeout_ms: int
    max_block_ms: int
    max_in_flight_requests_per_connection: int
    retry_backoff_ms: int
    retry_backoff_max_ms: int
    reconnect_backoff_ms: int
    reconnect_backoff_max_ms: int
    socket_connection_setup_timeout_ms: int
    metadata_max_age_ms: int
    partitioner: Partitioner | None
    rng: random.Random | None
    clock: Clock | None
    security_protocol: str
    ssl_context: SSLContext | None
    sasl_mechanism: str
    sasl_plain_username: str | None
    sasl_plain_password: str | None
    sasl_oauth_token_provider: TokenProvider | None
    wire_protocol: str
    connections_max_idle_ms: int
