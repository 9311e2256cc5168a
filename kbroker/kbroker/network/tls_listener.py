"""TLS for one listener: its certificates, its handshakes, and the user of a client certificate.

A handshake takes about a millisecond of CPU time. A thread computes one step of one
handshake at a time, so that a thousand new connections do not delay the requests of the open ones.
"""

import asyncio
import ssl
from collections.abc import Callable
from functools import partial

from duolog_protocol.codec import Piece
from duolog_protocol.distinguished_name import subject_name
from duolog_protocol.errors import DecodeError
from duolog_runtime.clocks import Clock
from duolog_runtime.logs import Logger
from duolog_runtime.net.connection import ServerLink, TlsRejectedError
from duolog_runtime.security.certificate_rules import Usage
from duolog_runtime.security.tls import HANDSHAKE_SLICE_BYTES, TlsLayer, TlsState
from duolog_runtime.security.tls_context import ServerTls, TlsFiles

from ..security.pure.principal_mapping import PrincipalMapping
from ..security.pure.rules import ANONYMOUS
from ..security.settings import ListenerSecurity


class TlsListener:
    """Creates the TLS layers of new connections."""

    def __init__(
        self,
        listener: ListenerSecurity,
        files: TlsFiles,
        clock: Clock,
        log: Logger,
        usages: tuple[Usage, ...],
        hosts: tuple[str, ...],
    ) -> None:
        """`hosts` are those that the broker may advertise for the listener. Raises ConfigError."""
        self.files = ServerTls(files, clock, log, usages, hosts)
        mapping = listener.ssl_principal_mapping_rules
        self._mapping = None if listener.mechanisms else PrincipalMapping(mapping)
        self._clock = clock
        self._loop = asyncio.get_running_loop()
        self.waiting: dict[_PacedLayer, bytes] = {}
        """Received parts of handshakes, oldest first."""
        self._is_scheduled = False

    def wrap(self, link: ServerLink, on_secured: Callable[[ServerLink], None]) -> TlsLayer:
        """Return the protocol of a new connection."""
        layer = _PacedLayer(link, self.files.current(), on_secured, self.files.scratch)
        layer.listener = self
        return layer

    def user_of(self, link: ServerLink) -> str:
        """Return the user of a connection after its handshake. Raises TlsRejectedError."""
        layer = link.transport
        assert isinstance(layer, TlsLayer), layer
        if layer.resumed_past_expiry(self._clock.wall_ms()):
            raise TlsRejectedError("the certificate has expired")
        certificate = layer.peer_certificate()
        if certificate is None or self._mapping is None:
            return ANONYMOUS
        try:
            subject = subject_name(certificate)
        except (DecodeError, ValueError) as error:
            raise TlsRejectedError(f"the certificate's subject is invalid: {error}") from None
        user = self._mapping.user_of(subject)
        if not user:
            raise TlsRejectedError(f"ssl_principal_mapping_rules has no rule for {subject}")
        return user

    def own_user(self) -> str | None:
        """Return the user of a client that presents the certificate of this listener."""
        assert self._mapping is not None
        self.files.current()
        return self._mapping.user_of(subject_name(self.files.certificate)) or None

    def schedule(self) -> None:
        """Continue the oldest waiting handshake, unless another one is being computed."""
        if self.waiting and not self._is_scheduled:
            self._is_scheduled = True
            layer = next(iter(self.waiting))
            data = self.waiting.pop(layer)
            computed = self._loop.run_in_executor(None, layer.compute, data)
            computed.add_done_callback(partial(self._on_computed, layer, data))

    def _on_computed(self, layer: _PacedLayer, data: bytes, computed: asyncio.Future[None]) -> None:
        self._is_scheduled = False
        self.schedule()
        computed.result()
        layer.proceed(data)


class _PacedLayer(TlsLayer):
    """A layer whose handshake waits for its turn after each read."""

    __slots__ = ("_errors", "listener")
    listener: TlsListener
    alerts_plain_clients = True

    def get_buffer(self, sizehint: int) -> memoryview:
        buffer = super().get_buffer(sizehint)
        return buffer[:HANDSHAKE_SLICE_BYTES] if self.state is TlsState.HANDSHAKE else buffer

    def buffer_updated(self, nbytes: int) -> None:
        if self.state is not TlsState.HANDSHAKE:
            super().buffer_updated(nbytes)
            return
        self.pause_reading()
        self.listener.waiting[self] = bytes(self.get_buffer(0)[:nbytes])
        self.listener.schedule()

    def compute(self, data: bytes) -> None:
        """Do the cryptography of the next `proceed`. OpenSSL releases the GIL meanwhile."""
        self._errors: list[ssl.SSLError] = []
        try:
            super()._compute_handshake(data)
        except ssl.SSLError as error:
            self._errors.append(error.with_traceback(None))

    def _compute_handshake(self, data: Piece) -> None:
        if self._errors:
            raise self._errors.pop()

    def proceed(self, data: bytes) -> None:
        if not self.is_closing():
            self.resume_reading()
            self.get_buffer(0)[: len(data)] = data
            super().buffer_updated(len(data))

    def connection_lost(self, exc: BaseException | None) -> None:
        self.listener.waiting.pop(self, None)
        super().connection_lost(exc)
