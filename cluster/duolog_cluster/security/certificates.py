"""A small certificate authority. Keys use the curve P-256, and files the format PEM."""

import ipaddress
import re
from collections.abc import Iterable
from datetime import UTC, datetime, timedelta
from typing import Final, Self

from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.x509.oid import ExtendedKeyUsageOID, NameOID

from duolog_protocol.errors import ConfigError
from duolog_runtime.clocks import RealClock
from duolog_runtime.security.certificate_reading import original_datetime

AUTHORITY_DAYS: Final = 3650
DAYS: Final = 800
"""Lifetime of an issued certificate. Apple's systems accept at most 825 days."""
_CLOCK_SKEW: Final = timedelta(days=2)
_PEM: Final = serialization.Encoding.PEM


class Authority:
    """Issues certificates."""

    def __init__(self, pem: str) -> None:
        """`pem` has the key and the certificate of the authority. Raises ValueError."""
        self.pem = pem
        key = serialization.load_pem_private_key(pem.encode(), None)
        if not isinstance(key, ec.EllipticCurvePrivateKey):
            raise ValueError("the key is not an elliptic-curve key")
        self._key = key
        self._own = x509.load_pem_x509_certificate(pem.encode())
        self.certificate = self._own.public_bytes(_PEM).decode()

    @classmethod
    def create(cls, name: str) -> Self:
        """Create an authority with a new key."""
        key = ec.generate_private_key(ec.SECP256R1())
        draft = _draft(name, key, AUTHORITY_DAYS, is_authority=True).issuer_name(_subject(name))
        return cls(_joined(key, _signed(draft, key)))

    def issue(self, name: str, hosts: Iterable[str] = (), days: float = DAYS) -> str:
        """Return a new key with its certificate for the subject `CN=name`. Raises ConfigError.

        A client can use each certificate; a server can use only one with `hosts`.
        """
        key = ec.generate_private_key(ec.SECP256R1())
        issuer = x509.AuthorityKeyIdentifier.from_issuer_public_key(self._key.public_key())
        draft = _draft(name, key, days, is_authority=False).issuer_name(self._own.subject)
        draft = draft.add_extension(issuer, critical=False)
        usages = [ExtendedKeyUsageOID.CLIENT_AUTH]
        if names := [_host_name(each) for each in hosts]:
            usages.append(ExtendedKeyUsageOID.SERVER_AUTH)
            draft = draft.add_extension(x509.SubjectAlternativeName(names), critical=False)
        draft = draft.add_extension(x509.ExtendedKeyUsage(usages), critical=False)
        return _joined(key, _signed(draft, self._key))


def _draft(
    name: str, key: ec.EllipticCurvePrivateKey, days: float, *, is_authority: bool
) -> x509.CertificateBuilder:
    # OpenSSL reads the real time, also in a test that has frozen its own.
    now = datetime(1970, 1, 1, tzinfo=UTC) + timedelta(milliseconds=RealClock().wall_ms())
    usage = x509.KeyUsage(
        digital_signature=True,
        key_cert_sign=is_authority,
        crl_sign=is_authority,
        content_commitment=False,
        key_encipherment=False,
        data_encipherment=False,
        key_agreement=False,
        encipher_only=False,
        decipher_only=False,
    )
    return (
        x509.CertificateBuilder()
        .subject_name(_subject(name))
        .public_key(key.public_key())
        .serial_number(x509.random_serial_number())
        .not_valid_before(now - _CLOCK_SKEW)
        .not_valid_after(now + timedelta(days))
        .add_extension(x509.BasicConstraints(is_authority, None), critical=True)
        .add_extension(usage, critical=True)
        .add_extension(x509.SubjectKeyIdentifier.from_public_key(key.public_key()), critical=False)
    )


def _signed(draft: x509.CertificateBuilder, key: ec.EllipticCurvePrivateKey) -> x509.Certificate:
    with original_datetime():
        return draft.sign(key, hashes.SHA256())


def _subject(name: str) -> x509.Name:
    if not re.fullmatch(r"[\w@.-]{1,64}", name, re.ASCII):
        rule = "a name in a certificate must consist of 1 to 64 letters, digits or any of _@.-"
        raise ConfigError("user", name, rule)
    return x509.Name([x509.NameAttribute(NameOID.COMMON_NAME, name)])


def _host_name(host: str) -> x509.GeneralName:
    try:
        return x509.IPAddress(ipaddress.ip_address(host))
    except ValueError:
        if not re.fullmatch(r"(\*\.)?[\w.-]{1,253}", host, re.ASCII):
            raise ConfigError(
                "host", host, "must be a name or an address, without a port"
            ) from None
        return x509.DNSName(host)


def _joined(key: ec.EllipticCurvePrivateKey, certificate: x509.Certificate) -> str:
    private = key.private_bytes(
        _PEM, serialization.PrivateFormat.PKCS8, serialization.NoEncryption()
    )
    return (private + certificate.public_bytes(_PEM)).decode()
