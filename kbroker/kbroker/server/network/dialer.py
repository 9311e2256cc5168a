"""Opens every connection of this broker to another broker, with TLS and login as configured."""

from __future__ import annotations

from collections.abc import Callable
from ssl import SSLContext
from typing import TYPE_CHECKING, Final, NamedTuple

from duolog_protocol.apis import API_VERSIONS, ApiVersionsRequest
from duolog_protocol.broker.broker_messages import BROKER_APIS, MAX_FRAME_BYTES, MAX_RESPONSE_BYTES
from duolog_protocol.connection import Push
from duolog_protocol.errors import ConnectionLostError, RemoteProtocolError, broker_error
from duolog_runtime.broker_login import log_in, tls_failure
from duolog_runtime.connection import ClientLink, connect

from ...controller.metadata_image import BrokerInfo

if TYPE_CHECKING:
    from duolog_runtime.sasl_client import Mechanism

HELLO: Final = ApiVersionsRequest("kbroker", "")


class Dialer(NamedTuple):
    """The listener and the credentials with which this broker connects to the others."""

    listener_name: str = ""
    tls: Callable[[], SSLContext] | None = None
    """Returns the context with the current certificates."""
    login: Callable[[], Mechanism] | None = None
    """Returns the SASL mechanism with the current password."""

    def address_of(self, broker: BrokerInfo) -> tuple[str, int]:
        """Return the address of the listener with this broker's name for it, as Kafka does.

        The brokers can therefore move to another listener one at a time.
        """
        for each in broker.listeners:
            if each.name == self.listener_name:
                return each.host, each.port
        return broker.host, broker.port

    async def open(
        self,
        broker: BrokerInfo,
        on_closed: Callable[[BaseException | None], None] = lambda _reason: None,
        scratch: memoryview | None = None,
    ) -> ClientLink:
        """Return an authenticated connection. The caller sets a time limit. Raises Error."""
        host, port = self.address_of(broker)
        link: ClientLink | None = None

        def on_push(_push: Push) -> None:
            if link is not None:
                link.abort(RemoteProtocolError("a broker sends no events"))

        try:
            link = await connect(
                host,
                port,
                max_frame_bytes=MAX_FRAME_BYTES,
                on_push=on_push,
                on_closed=on_closed,
                scratch=scratch,
                ssl_context=self.tls() if self.tls else None,
            )
            versions = await link.call(API_VERSIONS, HELLO, broker_error, 0)
            link.endpoint.learn_versions(versions.message, BROKER_APIS)
            link.endpoint.raise_limit(MAX_RESPONSE_BYTES)
            if self.login is not None:
                await log_in(link, self.login())
        except BaseException as error:
            cause = error.__cause__
            if link is not None:
                link.abort()
                cause = link.close_reason
            refusal = tls_failure(f"{host}:{port}", cause)
            if refusal is not None and isinstance(error, ConnectionLostError):
                raise refusal from error
            raise
        return link


PLAIN_DIALER: Final = Dialer()
