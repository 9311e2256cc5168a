"""TLS between a socket and a connection object (`Link`), with OpenSSL's memory buffers.

It behaves the same on asyncio's event loop and on uvloop.

The class `TlsLayer` sits between the two. The first line below shows the path of received data, and
the second the path of sent data. "Protocol" and "transport" are asyncio's terms.

    socket -> TlsLayer (protocol of the socket's transport) -> link.get_buffer / buffer_updated
    link.write -> flush -> TlsLayer (transport of the link) -> the socket's transport

The layer has three states. The arrows are labelled with the causes of each change:

    HANDSHAKE --finished--> OPEN --close, close_notify, failure, end of the socket--> CLOSED

This module owns the handshake, its size limit and the encryption of both directions. Links without
TLS do not use this module and have no additional cost. Data is decrypted directly into the read
buffer of the link, so that one read of the socket causes one call of the link, as without TLS. Data
that is flushed together is sent with one write for each 128 KiB (`_WRITE_BYTES`). Back-pressure is
that of the socket's transport and counts encrypted bytes. This module has no timeout for the
handshake: the owner of the link aborts the link if the handshake takes too long.
"""

import asyncio
import contextlib
import ssl
from collections.abc import Callable, Iterable
from enum import Enum
from functools import partial
from typing import Any, Final, cast

from duolog_protocol.codec import Piece
from duolog_protocol.preamble import Caller, classify

from ..net.connection import Link, TlsRejectedError

MAX_HANDSHAKE_BYTES: Final = 64 * 1024
"""Maximum number of bytes received during the handshake. A certificate chain has a few KiB."""
HANDSHAKE_SLICE_BYTES: Final = 4096
"""Number of bytes passed to OpenSSL at a time during the handshake."""
_JOIN_BYTES: Final = 16 * 1024
"""Shorter pieces are joined before the encryption. This is the maximum size of a TLS record."""
_WRITE_BYTES: Final = 128 * 1024
"""Longer data is encrypted and sent in parts. The peer decrypts one part while this side encrypts
the next, and OpenSSL's buffer, which never shrinks, stays small."""
_UNEXPECTED_MESSAGE: Final = bytes.fromhex("1503030002020a")
"""A fatal alert, which shows a client that the port uses TLS."""


class TlsState(Enum):
    """States of a `TlsLayer`, in their order."""

    HANDSHAKE = 1
    OPEN = 2
    CLOSED = 3


class TlsLayer(asyncio.Transport, asyncio.BufferedProtocol):
    """One end of a TLS connection.

    It is the protocol of the socket's transport and the transport of the link.
    """

    __slots__ = (
        "_handshake_bytes",
        "_incoming",
        "_is_server",
        "_link",
        "_on_secured",
        "_outgoing",
        "_peer_ended",
        "_scratch",
        "_ssl",
        "_state",
        "_transport",
    )

    alerts_plain_clients = False
    """Whether a native client without TLS gets an alert. `ZkClient` must retry instead."""

    def __init__[L: Link](
        self,
        link: L,
        context: ssl.SSLContext,
        on_secured: Callable[[L], None],
        scratch: memoryview,
        *,
        is_server: bool = True,
    ) -> None:
        """Create a layer that is not connected yet.

        `on_secured` is called after the handshake, before the link receives data; until then the
        link must not write. A client starts the handshake. In TLS 1.3 it ends for the client before
        the server has checked the client's certificate.

        Use the layer as the protocol of a new connection, or call `take_over` for an open one.
        Encrypted data is read into `scratch`, which all layers of an event loop can share.
        """
        super().__init__()
        self._link: Link = link
        self._on_secured = partial(on_secured, link)
        self._is_server = is_server
        self._scratch = scratch
        self._incoming = ssl.MemoryBIO()
        self._outgoing = ssl.MemoryBIO()
        self._ssl = context.wrap_bio(self._incoming, self._outgoing, server_side=is_server)
        self._state = TlsState.HANDSHAKE
        self._handshake_bytes = 0
        self._peer_ended = False
        self._transport: asyncio.Transport | None = None

    @property
    def state(self) -> TlsState:
        """Where it stands."""
        return self._state

    def peer_certificate(self) -> bytes | None:
        """Return the verified certificate of the peer in DER format, or None if it has sent none.

        Valid after the handshake.
        """
        return self._ssl.getpeercert(binary_form=True)

    def peer_certificate_fields(self) -> dict[str, Any]:
        """Return the verified certificate of the peer in the form of `SSLObject.getpeercert`."""
        return dict(self._ssl.getpeercert() or {})

    def resumed_past_expiry(self, wall_ms: int) -> bool:
        """Return whether a resumed session has a certificate that has expired meanwhile.

        In TLS 1.2 a client can resume a session for up to two hours, without another check of its
        certificate. Valid after the handshake.
        """
        if not self._ssl.session_reused:
            return False
        end = (self._ssl.getpeercert() or {}).get("notAfter")
        return isinstance(end, str) and wall_ms >= ssl.cert_time_to_seconds(end) * 1000

    def take_over(self, first: bytes) -> None:
        """Insert this layer between the link and its transport.

        `first` is the data that the link has received so far.
        """
        link = self._link
        assert link.transport is not None, link
        self._transport = link.transport
        link.transport = self
        self._transport.set_protocol(self)
        self._receive(memoryview(first))

    def wrap_socket(self, wrap: Callable[[asyncio.Transport], asyncio.Transport]) -> None:
        """Insert another layer between this one and the socket's transport."""
        self._transport = wrap(self._socket)

    # ---- called by the event loop ---------------------------------------------------------------

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        """Called by the event loop."""
        self._transport = cast(asyncio.Transport, transport)  # uvloop's is no subclass of it
        self._link.connection_made(self)
        if not self._is_server and self._state is TlsState.HANDSHAKE:
            try:
                self._ssl.do_handshake()
            except ssl.SSLWantReadError:
                self._send()

    def get_buffer(self, sizehint: int) -> memoryview:
        """Called by the event loop."""
        return self._scratch

    def buffer_updated(self, nbytes: int) -> None:
        """Called by the event loop."""
        self._receive(self._scratch[:nbytes])

    def eof_received(self) -> bool | None:
        """Called by the event loop when the peer has closed its sending side; the link decides."""
        return self._link.eof_received()

    def connection_lost(self, exc: BaseException | None) -> None:
        """Called by the event loop, once."""
        self._state = TlsState.CLOSED
        self._link.connection_lost(exc)
        self._link.transport = None  # breaks a reference cycle (see `duolog_runtime.daemon.heap`)

    def pause_writing(self) -> None:
        """Called by the socket's transport."""
        self._link.pause_writing()

    def resume_writing(self) -> None:
        """Called by the socket's transport."""
        self._link.resume_writing()

    # ---- called by the link ---------------------------------------------------------------------

    def write(self, data: Piece) -> None:
        """Encrypt and send data."""
        self.writelines((data,))

    def writelines(self, list_of_data: Iterable[Piece]) -> None:
        """Encrypt and send several pieces."""
        if self._state is TlsState.CLOSED:
            return
        assert self._state is TlsState.OPEN, "written before the handshake was over"
        try:
            short: list[Piece] = []
            for piece in list_of_data:
                if len(piece) < _JOIN_BYTES:
                    short.append(piece)
                    continue
                self._encrypt(b"".join(short))
                short.clear()
                self._encrypt(piece)
            self._encrypt(b"".join(short))
        except ssl.SSLError as error:
            self._fail(error)
            return
        self._send()

    def close(self) -> None:
        """Send a close_notify alert, and close the connection when all data is sent."""
        if self._state is TlsState.OPEN:
            # this does not wait for the peer's close_notify
            with contextlib.suppress(ssl.SSLError):
                self._ssl.unwrap()
            self._send()
        self._state = TlsState.CLOSED
        self._socket.close()

    def abort(self) -> None:
        """Close the connection at once."""
        self._state = TlsState.CLOSED
        self._socket.abort()

    def is_closing(self) -> bool:
        """Return whether the connection is closed or closing."""
        return self._socket.is_closing()

    def is_reading(self) -> bool:
        """Return whether the socket is read."""
        return self._socket.is_reading()

    def pause_reading(self) -> None:
        """Stop reading the socket. Data that was already received is still delivered."""
        self._socket.pause_reading()

    def resume_reading(self) -> None:
        """Continue to read the socket."""
        self._socket.resume_reading()
        if self._peer_ended:
            asyncio.get_running_loop().call_soon(self._report_end)

    def set_write_buffer_limits(self, high: int | None = None, low: int | None = None) -> None:
        """Set the limits of the socket's transport, in encrypted bytes."""
        self._socket.set_write_buffer_limits(high, low)

    def get_write_buffer_size(self) -> int:
        """Return the number of encrypted bytes that the socket has not accepted yet."""
        return self._socket.get_write_buffer_size()

    def get_extra_info(self, name: str, default: Any = None) -> Any:
        """Return information about the socket's transport."""
        return self._socket.get_extra_info(name, default)

    # ---- internal --------------------------------------------------------------------------------

    @property
    def _socket(self) -> asyncio.Transport:
        assert self._transport is not None, "not connected"
        return self._transport

    def _receive(self, data: memoryview) -> None:
        """Process encrypted data. It is copied out of `data` before the link is called."""
        try:
            if self._state is TlsState.HANDSHAKE:
                data = self._shake_hands(data)
            if self._state is TlsState.OPEN:
                self._incoming.write(data)
                self._deliver()
        except ssl.SSLError as error:
            self._fail(error)

    def _shake_hands(self, data: memoryview) -> memoryview:
        """Continue the handshake. Returns the data after its end."""
        if (
            self._is_server
            and self._handshake_bytes == 0
            and classify(bytes(data[:1])) is not Caller.TLS
        ):
            if self.alerts_plain_clients and classify(bytes(data[:4])) is Caller.NATIVE:
                # Java's clients would take the alert for a length, and run out of memory.
                self._socket.write(_UNEXPECTED_MESSAGE)
            self._link.close(TlsRejectedError("the client does not use TLS"))
            return data
        while data:
            part, data = data[:HANDSHAKE_SLICE_BYTES], data[HANDSHAKE_SLICE_BYTES:]
            self._handshake_bytes += len(part)
            try:
                self._compute_handshake(part)
            except ssl.SSLWantReadError:
                self._send()
                if self._handshake_bytes > MAX_HANDSHAKE_BYTES:
                    text = f"the handshake exceeds {MAX_HANDSHAKE_BYTES} bytes"
                    self._link.abort(TlsRejectedError(text))
                    break
            else:
                self._send()
                self._state = TlsState.OPEN
                rest = bytes(data)  # the callback may overwrite the buffer
                self._on_secured()
                return memoryview(rest)
        return data

    def _compute_handshake(self, data: Piece) -> None:
        """Pass data to OpenSSL. Uses neither the socket nor the link. Raises SSLError."""
        self._incoming.write(data)
        self._ssl.do_handshake()

    def _deliver(self) -> None:
        """Decrypt data into the buffer of the link, as much at a time as fits."""
        link = self._link
        while self._state is TlsState.OPEN:
            count = self._decrypt_into(cast(bytearray, link.get_buffer(0)))
            if not count:
                break
            link.buffer_updated(count)
        if self._peer_ended:
            self._report_end()

    def _report_end(self) -> None:
        """Pass the peer's close_notify on, unless the link is paused and may have requests left.

        A plain socket also reports its end only while it is read.
        """
        if self._state is TlsState.OPEN and self.is_reading() and not self._link.eof_received():
            self._link.close()

    def _decrypt_into(self, buffer: memoryview | bytearray) -> int:
        """Decrypt data into a buffer and return the number of bytes.

        Keeps no reference to the buffer.
        """
        incoming, tls = self._incoming, self._ssl
        filled = 0
        with memoryview(buffer) as view:
            size = len(view)
            while filled < size and not self._peer_ended and (incoming.pending or tls.pending()):
                try:
                    with view[filled:] as room:  # typeshed declares the result as bytes
                        count = cast(int, tls.read(size - filled, cast(bytearray, room)))
                except ssl.SSLWantReadError:
                    break
                except ssl.SSLZeroReturnError:
                    count = 0
                if count == 0:
                    self._peer_ended = True
                filled += count
        return filled

    def _encrypt(self, data: Piece) -> None:
        view = memoryview(data)
        while view:
            view = view[self._ssl.write(view[:_WRITE_BYTES]) :]
            if self._outgoing.pending >= _WRITE_BYTES:
                self._send()

    def _send(self) -> None:
        """Write the output of OpenSSL to the socket."""
        data = self._outgoing.read()
        if data and not self._socket.is_closing():
            self._socket.write(data)

    def _fail(self, error: ssl.SSLError) -> None:
        """Send OpenSSL's alert, if there is one, and close the connection."""
        self._send()
        self._state = TlsState.CLOSED
        text = (error.reason or str(error)).replace("_", " ").lower()
        if isinstance(error, ssl.SSLCertVerificationError):
            text += f": {error.verify_message}"
        elif error.reason in ("UNSUPPORTED_PROTOCOL", "NO_SHARED_CIPHER"):
            text += (
                ": both sides need a common TLS version, and a cipher suite that fits this "
                "server's key. Replace a DSA key with RSA or EC"
            )
        self._link.close(TlsRejectedError(text))
