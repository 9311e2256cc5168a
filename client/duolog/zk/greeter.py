"""The handshake of `ZkClient`: chooses the protocol, opens the session and sends credentials.

The protocol is duolog's native one or ZooKeeper's, depending on the server.
"""

import asyncio
from typing import Final, NamedTuple

from duolog_protocol.apis import API_VERSIONS, ApiVersionsRequest, ApiVersionsResponse
from duolog_protocol.connection import Offer
from duolog_protocol.errors import ConfigError, Error, zk_error
from duolog_protocol.native.framing import MAX_HEADER_BYTES
from duolog_protocol.zk import zk_messages as zk
from duolog_protocol.zk.jute import jute_hello
from duolog_runtime.net.connection import ClientLink, Reply
from duolog_runtime.version import VERSION

from ..owned_tasks import outcome
from ..server_kind import ZKSERVER, wrong_service

WIRE_PROTOCOLS: Final = ("auto", "native", "zookeeper")
SASL_IF_OFFERED: Final = "sasl-if-offered"
"""The scheme for a login from a JAAS file, which brokers get before their zkservers have SASL."""


class Greeter:
    """Opens the sessions of one client, in the protocol of each server."""

    def __init__(
        self, client_name: str, wire_protocol: str = "auto", jute_max_buffer: int = 0xFFFFF
    ) -> None:
        """Raises ConfigError."""
        if wire_protocol not in WIRE_PROTOCOLS:
            rule = f"must be one of {', '.join(map(repr, WIRE_PROTOCOLS))}"
            raise ConfigError("wire_protocol", wire_protocol, rule)
        if not isinstance(jute_max_buffer, int) or jute_max_buffer < 1:
            raise ConfigError("jute_max_buffer", jute_max_buffer, "must be a number of at least 1")
        self.is_broker = client_name == "kbroker"
        self._hello = ApiVersionsRequest(client_name, VERSION)
        self._wire_protocol = wire_protocol
        self._is_native = False
        """The last attempt has reached a zkserver, so the next one needs no offer."""
        self._jute_max_buffer = jute_max_buffer
        self.max_request_bytes = zk.MAX_FRAME_BYTES
        """Maximum size of a request on the last connection."""

    async def open_session(
        self, link: ClientLink, request: zk.ConnectRequest
    ) -> tuple[zk.ConnectResponse, int]:
        """Return the session and the server's zxid, or 0 if that is unknown. Raises Error."""
        native, wanted = link.endpoint, "native" if self._is_native else self._wire_protocol
        self._is_native = False
        sessions: list[Reply[zk.ConnectResponse] | Error] = []
        found: ApiVersionsResponse | bytes
        if wanted == "native":
            versions, sessions = await self._ask_both(link, request)
            found = _take_first(versions).message
        else:
            link.endpoint = Offer(native, lambda x: jute_hello(request, x * (wanted == "auto")))
            found = (await link.call(API_VERSIONS, self._hello, zk_error)).message
        if isinstance(found, bytes):
            from duolog_protocol.zk.jute_connection import JuteConnection, read_connect

            accepted = read_connect(found)
            link.endpoint = JuteConnection(accepted.session_id, self._jute_max_buffer)
            self.max_request_bytes = self._jute_max_buffer
            return accepted, 0
        if found.service != ZKSERVER:
            raise wrong_service(link.peer, found.service, ZKSERVER)
        link.endpoint, self._is_native = native, True
        native.learn_versions(found, zk.ZK_APIS)
        self.max_request_bytes = found.max_frame_bytes
        native.raise_limit(found.max_frame_bytes + MAX_HEADER_BYTES)
        if sessions:
            reply = _take_first(sessions)
        else:
            reply = await link.call(zk.CONNECT, request, zk_error)
        return reply.message, reply.header.context

    async def _ask_both(
        self, link: ClientLink, request: zk.ConnectRequest
    ) -> tuple[list[Reply[ApiVersionsResponse] | Error], list[Reply[zk.ConnectResponse] | Error]]:
        """Send ApiVersions and Connect at once, and return their outcomes for `_take_first`."""
        async with asyncio.TaskGroup() as group:
            asking = group.create_task(outcome(link.call(API_VERSIONS, self._hello, zk_error)))
            connecting = group.create_task(outcome(link.call(zk.CONNECT, request, zk_error)))
        return [asking.result()], [connecting.result()]


async def authenticate(link: ClientLink, scheme: str, credential: bytes) -> None:
    """Add an identity to a connection. Raises AuthFailedError, TransportError."""
    if scheme in ("sasl", SASL_IF_OFFERED):
        from .sasl import log_in

        user, _, password = credential.decode().partition(":")
        await log_in(link, user, password, is_required=scheme == "sasl")
    else:
        await link.call(zk.AUTH, zk.AuthRequest(scheme, credential), zk_error)


def _take_first[R: NamedTuple](outcomes: list[Reply[R] | Error]) -> Reply[R]:
    """Return or raise an outcome. No frame keeps an error, which would form a reference cycle."""
    try:
        if isinstance(outcomes[0], Error):
            raise outcomes[0]
        return outcomes[0]
    finally:
        del outcomes[0]
