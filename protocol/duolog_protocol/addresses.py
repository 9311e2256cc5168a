"""Parses the address of a server."""

from __future__ import annotations


def parse_address(text: str, default_port: int) -> tuple[str, int]:
    """Return the host and the port of `HOST[:PORT]`. Raises ValueError.

    An IPv6 address can have a port only if it is in brackets, as in `[::1]:9092`.
    """
    text = text.strip()
    host, colon, port = text.rpartition(":")
    is_bare_ipv6 = ":" in host and not host.startswith("[")
    if not colon or is_bare_ipv6 or text.endswith("]"):
        host, port = text, str(default_port)

    host = host.removeprefix("[").removesuffix("]")
    if not host or not port.isdecimal() or not 0 < int(port) < 65_536:
        raise ValueError(f"{text!r} is not of the form host:port")
    return host, int(port)
