"""Decides whether a renewed certificate may replace the one in use, and when to warn. No I/O.

Peers refuse a certificate outside its validity, and one whose extended key usages lack its role in
the connection. Clients also refuse one that does not cover the host to which they connect. A
peer that trusts only a root authority needs the intermediate certificates from the server.

Source: RFC 5280, 4.1.2.5 and 4.2.1.12; RFC 6125, 6.4; Kafka `SslFactory.validateReconfiguration`.
"""

from collections.abc import Collection, Sequence
from contextlib import suppress
from datetime import UTC, datetime, timedelta
from ipaddress import ip_address
from typing import Final, Literal

from duolog_protocol.distinguished_name import public_key_info, subject_name
from duolog_protocol.errors import DecodeError
from duolog_protocol.tuples import NamedTuple

from .host_matching import covers

Usage = Literal["serverAuth", "clientAuth"]

MAX_WARNING_MS: Final = 14 * 86_400_000
_WARNING_SHARE: Final = 4
"""The warning covers at most the last quarter of a lifetime. ACME clients renew before that."""


class CertificateTerms(NamedTuple):
    """When, and for which roles and hosts, a certificate is valid. Times are in ms since 1970."""

    start_ms: int
    end_ms: int
    forbidden_usages: tuple[str, ...]
    names: tuple[str, ...]
    """Host names in lower case. A first label `*` stands for any one label."""
    addresses: tuple[bytes, ...]
    """Packed IP addresses."""
    intermediates: tuple[str, ...] = ()
    """Names of the authorities that are sent with the certificate, without a root."""
    issuer: str = ""
    """Name of the authority that has signed the certificate."""
    names_issuer_key: bool = True
    """Whether it has an authority key identifier."""

    def covers(self, host: str) -> bool:
        """Return whether a client that connects to a host name or an IP address accepts it."""
        try:
            return ip_address(host).packed in self.addresses
        except ValueError:
            return covers(self.names, host)

    def defects(self, usages: Collection[Usage], wall_ms: int) -> dict[str, str]:
        """Return why peers refuse the certificate: by kind, a text that continues "it"."""
        defects = {}
        if wall_ms < self.start_ms:
            defects["start"] = f"is not valid before {time_text(self.start_ms)}"
        if wall_ms > self.end_ms:
            defects["end"] = f"expired at {time_text(self.end_ms)}"
        for usage in usages:
            if usage in self.forbidden_usages:
                defects[usage] = f"lacks the extended key usage {usage}"
        return defects

    def expires_soon(self, wall_ms: int) -> bool:
        """Return whether the end is near, compared with the lifetime, or has passed."""
        warning_ms = min(MAX_WARNING_MS, (self.end_ms - self.start_ms) // _WARNING_SHARE)
        return wall_ms > self.end_ms - warning_ms


def refusal_to_renew(
    old: CertificateTerms,
    new: CertificateTerms,
    usages: Collection[Usage],
    hosts: Collection[str],
    wall_ms: int,
) -> str | None:
    """Return why the old certificate must stay, with the remedy; None if the new one may follow.

    `hosts` are those at which clients reach the server. A defect of both certificates is no reason.
    Peers refuse an expired certificate, so any certificate may replace it.
    """
    old_defects = old.defects(usages, wall_ms)
    if "end" in old_defects:
        return None
    for kind, text in new.defects(usages, wall_ms).items():
        if kind not in old_defects:
            return f"{text}: install another certificate"
    for host in hosts:
        if old.covers(host) and not new.covers(host):
            remedy = "install another certificate, or restart the server if no peer needs it"
            return f"no longer covers the server's host {host}: {remedy}"
    return None


def refusal_of_chain(old: CertificateTerms, new: CertificateTerms) -> str | None:
    """Return a refusal if the new files omit the certificate's issuer, which the old ones had.

    The rest of a chain may change, for example when a root no longer needs a cross-signature.
    """
    if new.issuer not in old.intermediates or new.issuer in new.intermediates:
        return None
    remedy = "install the full chain, or restart the server if no peer needs it"
    return f"lacks the intermediate certificate {new.issuer}: {remedy}"


def ambiguous_names(authorities: Sequence[bytes]) -> set[str]:
    """Return the names that several of these DER certificates have, with different keys.

    For a certificate without an authority key identifier, OpenSSL tries only the first authority
    of its issuer's name (openssl/openssl#13718).
    """
    keys: dict[str, set[bytes]] = {}
    for each in authorities:
        with suppress(DecodeError):
            keys.setdefault(subject_name(each), set()).add(public_key_info(each))
    return {name for name, found in keys.items() if len(found) > 1}


def ambiguity_text(names: Collection[str]) -> str:
    """Describe the result of `ambiguous_names`, in a text that continues "the truststore"."""
    return (
        f"has several authorities named {' and '.join(sorted(names))}, so peers whose certificates "
        "lack an authority key identifier can be refused: give the new authority another name"
    )


def time_text(wall_ms: int) -> str:
    """Format a time for messages."""
    moment = datetime(1970, 1, 1, tzinfo=UTC) + timedelta(milliseconds=wall_ms)
    return f"{moment:%Y-%m-%d %H:%M} UTC"
