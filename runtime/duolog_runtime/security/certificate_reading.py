"""Reads when, and for which roles and hosts, a certificate is valid. No I/O.

Only servers import this module, because the client alone doesn't depend on `cryptography`.

Source: RFC 5280, 4.1.2.5 and 4.2.1.12; RFC 6125, 6.4.4.
"""

import sys
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from ipaddress import IPv4Address, IPv6Address
from typing import Final

from cryptography import x509
from cryptography.x509.oid import ExtendedKeyUsageOID, NameOID

from duolog_protocol.distinguished_name import issuer_name, subject_name
from duolog_protocol.errors import DecodeError

from .certificate_rules import CertificateTerms

_USAGES: Final = {
    "serverAuth": ExtendedKeyUsageOID.SERVER_AUTH,
    "clientAuth": ExtendedKeyUsageOID.CLIENT_AUTH,
}
_UNREADABLE: Final = (
    DecodeError,
    ValueError,
    Warning,  # about a serial number of 0, in a test that turns warnings into errors
    x509.DuplicateExtension,
    x509.InvalidVersion,
    x509.UnsupportedGeneralNameType,
)


def terms_of(certificate: bytes, issuers: Sequence[bytes] = ()) -> CertificateTerms | None:
    """Read a DER certificate and those that are sent with it.

    Returns None for one that can't be read, because OpenSSL accepts more than the standard does.
    """
    try:
        return _read_terms(certificate, issuers)
    except _UNREADABLE:
        return None


def _read_terms(der: bytes, issuers: Sequence[bytes]) -> CertificateTerms:
    with original_datetime():
        certificate = x509.load_der_x509_certificate(der)
        start = certificate.not_valid_before_utc
        end = certificate.not_valid_after_utc
        extensions = [extension.value for extension in certificate.extensions]

    forbidden_usages: list[str] = []
    names: list[str] = []
    addresses: list[bytes] = []
    for extension in extensions:
        if isinstance(extension, x509.ExtendedKeyUsage):
            forbidden_usages = [name for name, usage in _USAGES.items() if usage not in extension]
        elif isinstance(extension, x509.SubjectAlternativeName):
            names = extension.get_values_for_type(x509.DNSName)
            listed = extension.get_values_for_type(x509.IPAddress)
            addresses = [ip.packed for ip in listed if isinstance(ip, IPv4Address | IPv6Address)]

    # The common name counts only if no alternative name is a DNS name.
    if not names:
        common_names = certificate.subject.get_attributes_for_oid(NameOID.COMMON_NAME)
        names = [str(name.value) for name in common_names]

    intermediates = [issuer for issuer in issuers if subject_name(issuer) != issuer_name(issuer)]
    return CertificateTerms(
        start_ms=int(start.timestamp()) * 1000,
        end_ms=int(end.timestamp()) * 1000,
        forbidden_usages=tuple(forbidden_usages),
        names=tuple(name.lower() for name in names),
        addresses=tuple(addresses),
        intermediates=tuple(map(subject_name, intermediates)),
        issuer=issuer_name(der),
        names_issuer_key=x509.AuthorityKeyIdentifier in map(type, extensions),
    )


@contextmanager
def original_datetime() -> Iterator[None]:
    """Give the module `datetime` its own class for a while.

    cryptography keeps the class that it finds there first. With the subclass of a test that has
    frozen the time, it would refuse the dates of all later tests.
    """
    names = vars(sys.modules["datetime"])
    current = names["datetime"]
    originals = [cls for cls in getattr(current, "__mro__", ()) if cls.__module__ == "datetime"]
    if not originals or originals[0] is current:
        yield
        return

    names["datetime"] = originals[0]
    try:
        yield
    finally:
        names["datetime"] = current
