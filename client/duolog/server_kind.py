"""Builds the error for a client that has connected to the wrong kind of server. No I/O.

An example is a Kafka client that was given the port of a ZooKeeper server.
"""

from typing import Final

from duolog_protocol.errors import Error, FrameTooLargeError

KBROKER: Final = "kbroker"
ZKSERVER: Final = "zkserver"


class WrongServerError(Error):
    """The address belongs to a server of another kind: use the port of the right one."""


_KINDS: Final = {
    KBROKER: ("a Kafka broker (kbroker)", 9092),
    ZKSERVER: ("a ZooKeeper server (zkserver)", 2181),
}
"""The description and the default port of each kind of server."""
_FIRST_BYTES: Final = {b"HTTP": "HTTP", b"\x15\x03": "TLS", b"\x16\x03": "TLS"}
"""First bytes of a response -> its protocol."""


def wrong_service(address: str, found: str, wanted: str) -> WrongServerError:
    """Return the error for a server that has identified itself as `found`, not as `wanted`."""
    kind = _KINDS.get(found)
    return _error(address, f"is {kind[0] if kind else repr(found)}", wanted)


def wrong_protocol(
    address: str, reason: BaseException | None, wanted: str
) -> WrongServerError | None:
    """Return the error for a connection that ended because of `reason` before the first response.

    None if the reason does not show another protocol. The first four bytes of a response are read
    as its length, so a response of another protocol looks too long.
    """
    if not isinstance(reason, FrameTooLargeError):
        return None
    first = reason.length.to_bytes(4, "big")
    for prefix, protocol in _FIRST_BYTES.items():
        if first.startswith(prefix) and protocol == "TLS":
            setting = (
                "the security protocol SSL or SASL_SSL" if wanted == KBROKER else "ssl_context"
            )
            return WrongServerError(f"{address} answers with TLS: use {setting}, or another port")
        if first.startswith(prefix):
            return _error(address, f"answers with {protocol}", wanted)
    return _error(address, f"answers with an unknown protocol ({first!r}...)", wanted)


def _error(address: str, problem: str, wanted: str) -> WrongServerError:
    description, port = _KINDS[wanted]
    return WrongServerError(
        f"{address} {problem}, but this client needs {description}: use its port, which is "
        f"{port} by default"
    )
