"""The connection options, the start and the stop of `Producer`, both consumers and `Admin`.

Each client has one `ClientCore`, and passes it only the steps that are its own.
"""

import asyncio
from collections.abc import Awaitable, Callable, Iterator
from typing import Any, Final

from duolog_protocol.apis import AnyApi

from ..clock import Clock, SystemClock
from ..default_addresses import or_variable
from ..lifecycle import ClientLifecycle, Stage
from .cluster_client import ClusterClient, TopicUser
from .security import checked_security
from .settings import addresses, cluster_settings, random_source

_SECURITY_OPTIONS: Final = (
    "security_protocol",
    "ssl_context",
    "sasl_mechanism",
    "sasl_plain_username",
    "sasl_plain_password",
    "sasl_oauth_token_provider",
)
_CLUSTER_OPTIONS: Final = (
    "client_id",
    "request_timeout_ms",
    "retry_backoff_ms",
    "retry_backoff_max_ms",
    "reconnect_backoff_ms",
    "reconnect_backoff_max_ms",
    "socket_connection_setup_timeout_ms",
    "connections_max_idle_ms",
    "metadata_max_age_ms",
    "wire_protocol",
)
CONNECTION_OPTIONS: Final = (
    "bootstrap_servers",
    "rng",
    "clock",
    *_SECURITY_OPTIONS,
    *_CLUSTER_OPTIONS,
)
"""The arguments that the constructors of all clients have."""
_Step = Callable[[], Awaitable[object]]


class ClientCore(ClientLifecycle):
    """The lifecycle of one client, with its connections."""

    cluster: ClusterClient
    """Each start creates another one."""

    def __init__(self, name: str, **options: Any) -> None:
        """Check the connection options. Raises ConfigError."""
        super().__init__(name)
        assert options.keys() == set(CONNECTION_OPTIONS), sorted(options)
        servers = or_variable(options["bootstrap_servers"], "DUOLOG_BOOTSTRAP_SERVERS")
        options["bootstrap_servers"] = list(servers) if isinstance(servers, Iterator) else servers
        if options["client_id"] is None:
            options["client_id"] = f"duolog-{name.replace(' ', '-')}"
        self.options = options
        """With these arguments, another client connects in the same way."""

        self.addresses = addresses(options["bootstrap_servers"], options["security_protocol"])
        security = checked_security(**{option: options[option] for option in _SECURITY_OPTIONS})
        self.settings = cluster_settings(
            security=security, **{option: options[option] for option in _CLUSTER_OPTIONS}
        )
        self.clock: Clock = options["clock"] or SystemClock()
        self._stop_count = 0
        self._stopped = asyncio.Event()

    def open(
        self,
        apis: dict[int, AnyApi],
        on_change: Callable[[], None],
        *,
        user: TopicUser | None = None,
        may_create_topics: bool = False,
    ) -> ClusterClient:
        """Begin the start. The client builds its parts on the result, and then calls `connect`."""
        self.on_start()
        self._stop_count, self._stopped = 0, asyncio.Event()
        self.rng = random_source(self.options["rng"])  # before a fork, two clients would share it
        self.cluster = ClusterClient(
            self.addresses,
            self.settings,
            owner=self._name,
            allow_auto_topic_creation=may_create_topics,
            clock=self.clock,
            rng=self.rng,
            on_change=on_change,
            apis=apis,
            user=user,
        )
        return self.cluster

    async def connect(
        self, timeout: float | None, *, join: _Step | None = None, stop: _Step
    ) -> None:
        """Reach a broker, and then `join`. A failure calls the client's `stop`.

        The client is then new again, unless the program has stopped it too.
        """
        try:
            await self.cluster.start(timeout)
            if join is not None:
                await join()
        except Exception, asyncio.CancelledError, KeyboardInterrupt, SystemExit:
            try:
                await stop()
            finally:
                if self._stop_count == 1:
                    self._enter(Stage.NEW)
            raise

    async def stop(
        self,
        leave: _Step | None = None,
        release: Callable[[], None] | None = None,
        *,
        caller: object = None,
        is_repeatable: bool = False,
    ) -> None:
        """Let the client `leave`, then `release` its waiting calls, and close the connections.

        A further call waits for the first. A repeatable `leave` calls `on_stop` itself, when it
        takes no more work. Each call then runs it, and so can apply a shorter timeout.
        """
        if self.is_new:
            return
        self._stop_count += 1
        stopped = self._stopped
        if not is_repeatable:
            if self.is_stopping:
                await stopped.wait()
                return
            self.on_stop(caller)

        try:
            if leave is not None:
                await leave()
        finally:
            self.on_stopped()
            if release is not None:
                release()
            try:
                await self.cluster.stop()
            finally:
                stopped.set()  # last, or the program could end in the middle of this call
