"""Checks that the certificate of another server belongs to the host at the other end.

The certificate must contain the host's address, or a name that resolves to that address. ZooKeeper
finds the name with a reverse lookup. This module looks up the names of the certificate instead,
because those answers are remembered, so a failover needs no name server. Source: ZooKeeper
`ZKTrustManager`, `ZKHostnameVerifier`.
"""

import asyncio
from collections.abc import Iterable, Mapping
from typing import Any, Final

from duolog_protocol.errors import RemoteProtocolError
from duolog_runtime.net.name_lookup import addresses_of
from duolog_runtime.security.host_matching import covers, normalized_host
from duolog_runtime.security.tls import TlsLayer

MAX_LOOKUPS: Final = 32
"""Maximum number of names that are looked up for one certificate."""


async def host_mismatch(
    layer: TlsLayer, *, dialled: str = "", expected: Iterable[str] = ()
) -> RemoteProtocolError | None:
    """Return why the certificate of a connection does not belong to its host; None if it does.

    `dialled` is the host to which this server has connected. `expected` are probable names of a
    caller, which a certificate may contain only as a wildcard.
    """
    try:
        names = names_of(layer.peer_certificate_fields())
    except ValueError:  # OpenSSL withholds the certificate after a damaged record
        return RemoteProtocolError("TLS: the connection has failed")
    peer = layer.get_extra_info("peername")
    if not peer:
        return RemoteProtocolError("TLS: the connection was closed")
    address = normalized_host(peer[0])
    if covers(names, address) or covers(names, dialled):
        return None
    candidates = [each for each in expected if covers(names, each)]
    candidates += [each for each in names if "*" not in each]
    if await _any_resolves_to([*dict.fromkeys(candidates)][:MAX_LOOKUPS], address):
        return None
    return RemoteProtocolError(
        f"TLS: the certificate is for {', '.join(names[:MAX_LOOKUPS]) or 'no host'}, not for "
        f"{dialled or address}: correct the member's address, or add that host to its certificate"
    )


def names_of(certificate: Mapping[str, Any]) -> list[str]:
    """Return the hosts of a certificate: its alternative names, or else its last common name."""
    alternatives = certificate.get("subjectAltName", ())
    names = [text for kind, text in alternatives if kind in ("DNS", "IP Address")]
    if not names:
        parts = [each for group in certificate.get("subject", ()) for each in group]
        names = [text for kind, text in parts if kind == "commonName"][-1:]
    return [normalized_host(each) for each in names]


async def _any_resolves_to(names: list[str], address: str) -> bool:
    """The lookups run together, so that a slow one does not delay the answer."""
    lookups = [asyncio.ensure_future(_resolves_to(each, address)) for each in names]
    try:
        for lookup in asyncio.as_completed(lookups):
            if await lookup:
                return True
        return False
    finally:
        for each in lookups:
            each.cancel()


async def _resolves_to(name: str, address: str) -> bool:
    try:
        found, _ = await addresses_of(name)
    except OSError:
        return False
    return address in map(normalized_host, found)
