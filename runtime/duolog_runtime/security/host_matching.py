"""Matches a host against the names of a certificate. No I/O.

The caller selects the names that count, because ZooKeeper and the clients of Kafka differ in their
use of the common name.

Source: RFC 6125, 6.4.
"""

from collections.abc import Collection
from ipaddress import ip_address


def covers(names: Collection[str], host: str) -> bool:
    """Return whether a host is among the names, which are in the form of `normalized_host`.

    A first label `*` stands for one label of a name.
    """
    host = normalized_host(host)
    if not host:
        return False
    domain = host.partition(".")[2]
    is_name = not host.replace(".", "").isdigit()
    return host in names or (is_name and f"*.{domain}" in names)


def normalized_host(host: str) -> str:
    """Return the shortest form of an address, or a name in lower case without a final dot."""
    try:
        return str(ip_address(host.strip().partition("%")[0]))
    except ValueError:
        return host.lower().rstrip(".")
