"""`Admin`: manages topics, partitions, settings, consumer groups and transactions.

Each operation is a stateless function in the module for its subject, such as `topics` or `groups`.
These functions send their requests through the class `AdminCalls`, which finds the right brokers
and retries. The method names follow aiokafka and Kafka's Java `Admin`.
"""

import random
from ssl import SSLContext
from typing import Self

from duolog_runtime.security.token_provider import TokenProvider

from ..brokers.client_core import ClientCore
from ..clock import Clock
from ..default_addresses import DEFAULT_BROKERS
from ..values import Health
from . import configs, groups, partitions, security, shares, topics, transactions
from .calls import AdminCalls


class Admin:
    """Manages topics, partitions, settings, consumer groups, transactions and access.

    Use it as `async with Admin(...) as admin`, or call `start` and `stop`. The settings have the
    meaning that they have for `Producer`; an invalid one raises ConfigError.

    Each call takes a `timeout` in seconds (default: `request_timeout_ms`; 0 allows 2 s for one try)
    and then raises RequestTimeoutError. A call on several topics, partitions or groups handles all
    of them, and its error names each one that failed. That error says "exists" or "does not exist"
    only if nothing else has failed, and is `definite` only if nothing has changed. Cancellation
    does not withdraw a request that was sent. After a lost connection, a read is repeated; a change
    raises ConnectionLostError, because the broker may have made it.
    """

    def __init__(
        self,
        *,
        bootstrap_servers: str | list[str] = DEFAULT_BROKERS,
        client_id: str | None = "duolog-admin",
        request_timeout_ms: int = 30_000,
        retry_backoff_ms: int = 100,
        retry_backoff_max_ms: int = 1000,
        reconnect_backoff_ms: int = 50,
        reconnect_backoff_max_ms: int = 1000,
        socket_connection_setup_timeout_ms: int = 10_000,
        metadata_max_age_ms: int = 300_000,
        rng: random.Random | None = None,
        clock: Clock | None = None,
        security_protocol: str = "PLAINTEXT",
        ssl_context: SSLContext | None = None,
        sasl_mechanism: str = "PLAIN",
        sasl_plain_username: str | None = None,
        sasl_plain_password: str | None = None,
        sasl_oauth_token_provider: TokenProvider | None = None,
        wire_protocol: str = "auto",
        connections_max_idle_ms: int = 180_000,
    ) -> None:
        self._calls = AdminCalls(
            ClientCore(
                "admin",
                bootstrap_servers=bootstrap_servers,
                client_id=client_id,
                request_timeout_ms=request_timeout_ms,
                retry_backoff_ms=retry_backoff_ms,
                retry_backoff_max_ms=retry_backoff_max_ms,
                reconnect_backoff_ms=reconnect_backoff_ms,
                reconnect_backoff_max_ms=reconnect_backoff_max_ms,
                socket_connection_setup_timeout_ms=socket_connection_setup_timeout_ms,
                connections_max_idle_ms=connections_max_idle_ms,
                metadata_max_age_ms=metadata_max_age_ms,
                wire_protocol=wire_protocol,
                rng=rng,
                clock=clock,
                security_protocol=security_protocol,
                ssl_context=ssl_context,
                sasl_mechanism=sasl_mechanism,
                sasl_plain_username=sasl_plain_username,
                sasl_plain_password=sasl_plain_password,
                sasl_oauth_token_provider=sasl_oauth_token_provider,
            )
        )

    async def start(self, timeout: float | None = None) -> None:
        """Connect to the cluster.

        Raises TransportError if no broker answers within `timeout` seconds.
        """
        await self._calls.start(timeout)

    async def stop(self) -> None:
        """Close all connections. Idempotent."""
        await self._calls.stop()

    def health(self) -> Health:
        """Return the state of this client, without a request."""
        return self._calls.health()

    async def __aenter__(self) -> Self:
        await self.start()
        return self

    async def __aexit__(self, *_exception: object) -> None:
        await self.stop()

    create_topics = topics.create_topics
    delete_topics = topics.delete_topics
    list_topics = topics.list_topics
    describe_topics = topics.describe_topics
    describe_configs = topics.describe_configs
    list_offsets = topics.list_offsets
    describe_cluster = topics.describe_cluster

    create_partitions = partitions.create_partitions
    delete_records = partitions.delete_records
    elect_leaders = partitions.elect_leaders
    alter_partition_reassignments = partitions.alter_partition_reassignments
    list_partition_reassignments = partitions.list_partition_reassignments
    describe_log_dirs = partitions.describe_log_dirs

    alter_configs = configs.alter_configs
    alter_group_configs = configs.alter_group_configs
    alter_broker_configs = configs.alter_broker_configs
    describe_broker_configs = configs.describe_broker_configs

    list_consumer_groups = groups.list_consumer_groups
    describe_consumer_groups = groups.describe_consumer_groups
    delete_consumer_groups = groups.delete_consumer_groups
    remove_members_from_consumer_group = groups.remove_members_from_consumer_group
    list_consumer_group_offsets = groups.list_consumer_group_offsets
    alter_consumer_group_offsets = groups.alter_consumer_group_offsets
    delete_consumer_group_offsets = groups.delete_consumer_group_offsets
    consumer_group_lag = groups.consumer_group_lag

    describe_share_groups = shares.describe_share_groups
    list_share_group_offsets = shares.list_share_group_offsets
    alter_share_group_offsets = shares.alter_share_group_offsets
    delete_share_group_offsets = shares.delete_share_group_offsets

    list_transactions = transactions.list_transactions
    describe_transactions = transactions.describe_transactions
    fence_producers = transactions.fence_producers
    describe_producers = transactions.describe_producers
    abort_transaction = transactions.abort_transaction

    set_password = security.set_password
    delete_user = security.delete_user
    describe_users = security.describe_users
    create_acls = security.create_acls
    describe_acls = security.describe_acls
    delete_acls = security.delete_acls
    alter_client_quotas = security.alter_client_quotas
    describe_client_quotas = security.describe_client_quotas
