"""The connection of `Admin` to the cluster: settings, life cycle and the ways to send a request.

The operations are in `admin.py` (topics), `admin_partitions.py`, `admin_configs.py` and
`admin_groups.py`.
"""

from __future__ import annotations

import random
from collections.abc import Iterable
from types import TracebackType
from typing import TYPE_CHECKING, Any, Self

from duolog_protocol.broker.catalog import ALL_APIS
from duolog_protocol.error_codes import KafkaErrorCode
from duolog_protocol.errors import BrokerNotAvailableError

from ..arguments import several
from ..brokers.cluster_client import ClusterClient
from ..brokers.security import checked_security
from ..brokers.settings import addresses, cluster_settings, random_source
from ..clock import Clock, SystemClock

if TYPE_CHECKING:
    from ssl import SSLContext

    from duolog_runtime.sasl_client import TokenProvider


class AdminConnection:
    """The connection to the cluster that all methods of `Admin` share."""

    def __init__(
        self,
        *,
        bootstrap_servers: str | list[str] = "127.0.0.1:9092",
        client_id: str = "duolog-admin",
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
    ) -> None:
        self._addresses = addresses(bootstrap_servers, security_protocol)
        self._settings = cluster_settings(
            client_id=client_id,
            request_timeout_ms=request_timeout_ms,
            retry_backoff_ms=retry_backoff_ms,
            retry_backoff_max_ms=retry_backoff_max_ms,
            metadata_max_age_ms=metadata_max_age_ms,
            reconnect_backoff_ms=reconnect_backoff_ms,
            reconnect_backoff_max_ms=reconnect_backoff_max_ms,
            socket_connection_setup_timeout_ms=socket_connection_setup_timeout_ms,
            security=checked_security(
                *(security_protocol, ssl_context, sasl_mechanism),
                *(sasl_plain_username, sasl_plain_password, sasl_oauth_token_provider),
            ),
        )
        self._rng = random_source(rng)
        self._clock = clock or SystemClock()
        self._cluster: ClusterClient | None = None

    async def start(self, timeout: float | None = None) -> None:
        """Connect to the cluster.

        Raises TransportError if no broker answers within `timeout` seconds.
        """
        assert self._cluster is None, "the client was started already"
        cluster = ClusterClient(
            self._addresses,
            self._settings,
            owner="admin",
            allow_auto_topic_creation=False,
            clock=self._clock,
            rng=self._rng,
            on_change=lambda: None,
            apis=ALL_APIS,
        )
        self._cluster = cluster
        try:
            await cluster.start(timeout)
        except BaseException:
            await cluster.stop()
            raise

    async def stop(self) -> None:
        """Close all connections. Idempotent."""
        if self._cluster is not None:
            await self._cluster.stop()

    async def __aenter__(self) -> Self:
        await self.start()
        return self

    async def __aexit__(
        self,
        exc_type: type[BaseException] | None,
        exc: BaseException | None,
        traceback: TracebackType | None,
    ) -> None:
        await self.stop()

    # ---- helpers -------------------------------------------------------------------------------

    def _cluster_client(self) -> ClusterClient:
        assert self._cluster is not None, "the client was not started"
        self._cluster.check()
        return self._cluster

    def _timeout_ms(self, timeout: float | None) -> int:
        return self._settings.request_timeout_ms if timeout is None else int(timeout * 1000)

    async def _metadata(self, names: tuple[str, ...] | None, timeout: float | None) -> Any:
        timeout_ms = self._timeout_ms(timeout)
        return await self._cluster_client().fetch_metadata(names, timeout_ms=timeout_ms)

    async def _controller(self, api: Any, request: Any, timeout_ms: int) -> Any:
        return await self._cluster_client().call_controller(api, request, timeout_ms=timeout_ms)

    async def _change_topics(self, api: Any, request: Any, timeout_ms: int) -> list[Any]:
        """Return a result for each topic of a request; retry those over the quota (KIP-599).

        The topics are the first field of the request. Each is a name, or begins with its name.
        """
        cluster, deadline_ms = self._cluster_client(), self._clock.now_ms() + timeout_ms
        code = KafkaErrorCode.THROTTLING_QUOTA_EXCEEDED
        done: list[Any] = []
        while True:
            results = (await self._controller(api, request, timeout_ms)).topics
            over = {each[0] for each in results if each.error_code == code}
            address = cluster.address_of(cluster.metadata.controller_id)
            wait_ms = cluster.connections.throttle_ms(address) if address else 0
            timeout_ms = deadline_ms - self._clock.now_ms()
            if not over or wait_ms >= timeout_ms:
                return [*done, *results]
            done += [each for each in results if each.error_code != code]
            again = [e for e in request[0] if (e if isinstance(e, str) else e[0]) in over]
            request = request._make((tuple(again), *request[1:]))

    async def _node(self, node_id: int, api: Any, request: Any, timeout: float | None) -> Any:
        """Send a request to one broker. Raises RequestTimeoutError after `timeout` seconds."""
        timeout_ms = self._timeout_ms(timeout)
        cluster = self._cluster_client()
        if cluster.address_of(node_id) is None:
            await cluster.fetch_metadata((), timeout_ms=timeout_ms)
        address = cluster.address_of(node_id)
        if address is None:
            known = ", ".join(map(str, sorted(cluster.metadata.brokers))) or "none"
            raise BrokerNotAvailableError(f"broker {node_id} is not running; running are {known}")
        return await cluster.connections.call(address, api, request, timeout_ms=timeout_ms)

    async def _broker_ids(
        self, broker_ids: int | Iterable[int] | None, timeout: float | None
    ) -> list[int]:
        """Return the given ids, or those of all live brokers."""
        if broker_ids is not None:
            return list(several("broker_ids", broker_ids, int))
        response = await self._metadata((), timeout)
        return sorted(each.node_id for each in response.brokers)
