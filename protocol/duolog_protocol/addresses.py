"""Parses and formats the addresses of servers and of their peers."""

from typing import NamedTuple


class HostPort(NamedTuple):
    """The unchecked parts of an address. A missing one is empty."""

    host: str
    """Without the brackets of an IPv6 address."""
    port: str


def split_address(text: str) -> HostPort:
    """Split `HOST[:PORT]` at the last colon, unless that would leave half an IPv6 address.

    So `::1` has no port, and `::1:9092` means `[::1]:9092`, as it does in Kafka and ZooKeeper.
    """
    text = text.strip()
    host, colon, port = text.rpartition(":")
    is_whole_ipv6 = port.isdecimal() and ("::" in host or host.count(":") == 7)
    has_port = ":" not in host or host.endswith("]") or is_whole_ipv6
    if not colon or not has_port:
        host, port = text, ""
    return HostPort(host.removeprefix("[").removesuffix("]"), port)


def parse_address(text: str, default_port: int = 0) -> tuple[str, int]:
    """Return the host and the port. Raises ValueError, also for no port without a default."""
    host, port = split_address(text)
    port = port or str(default_port)
    is_port = port.isdecimal() and len(port) <= 5 and 0 < int(port) < 65_536
    is_host = host and ("::" in host or host.count(":") in (0, 6, 7))
    lacks_port = text.strip().endswith(":") and not host.endswith("::")
    if lacks_port or not is_port or not is_host:
        raise ValueError(f"{text.strip()!r} is not of the form host:port")
    return host, int(port)


def join_address(host: str, port: int | str) -> str:
    """Return `HOST:PORT`, with brackets around an IPv6 address."""
    return f"[{host}]:{port}" if ":" in host else f"{host}:{port}"
