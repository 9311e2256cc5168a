"""The certificates in `tests/data/tls`, prepared for a server and its clients."""

import shutil
import ssl
from datetime import UTC, datetime, timedelta
from ipaddress import ip_address
from pathlib import Path

from duolog_runtime.security.tls_context import client_tls_context

DATA = Path(__file__).resolve().parents[1] / "data" / "tls"


def copy_tls_files(directory: Path) -> Path:
    """Copy all files. Only the owner can read private ones: Git does not store that."""
    directory.mkdir(exist_ok=True)
    for file in DATA.iterdir():
        copy = directory / file.name
        shutil.copyfile(file, copy)
        copy.chmod(0o600 if file.suffix in (".key", ".password") else 0o644)
    return directory


def client_context(client: str | None = None, ca: str = "ca.pem") -> ssl.SSLContext:
    """Return the TLS settings of a client that trusts `ca`; `client` selects its certificate."""
    return client_tls_context(
        str(DATA / ca),
        None if client is None else str(DATA / f"{client}.pem"),
        None if client is None else str(DATA / f"{client}.key"),
    )


def write_certificate(
    path: Path,
    wall_ms: int,
    hours: tuple[float, float] = (-1, 2000),
    usages: tuple[str, ...] = ("SERVER_AUTH", "CLIENT_AUTH"),
    names: tuple[str, ...] = (),
    addresses: tuple[str, ...] = (),
) -> None:
    """Replace a file with a self-signed certificate and its key; `hours` count from `wall_ms`."""
    from cryptography import x509
    from cryptography.hazmat.primitives import hashes, serialization
    from cryptography.hazmat.primitives.asymmetric import ec

    key, now = ec.generate_private_key(ec.SECP256R1()), datetime.fromtimestamp(wall_ms / 1000, UTC)
    name = x509.Name([x509.NameAttribute(x509.NameOID.COMMON_NAME, "server")])
    builder = x509.CertificateBuilder(name, name, key.public_key(), x509.random_serial_number())
    builder = builder.not_valid_before(now + timedelta(hours=hours[0]))
    builder = builder.not_valid_after(now + timedelta(hours=hours[1]))
    if usages:
        ids = [getattr(x509.oid.ExtendedKeyUsageOID, each) for each in usages]
        builder = builder.add_extension(x509.ExtendedKeyUsage(ids), critical=len(ids) == 1)
    hosts = [*map(x509.DNSName, names), *(x509.IPAddress(ip_address(x)) for x in addresses)]
    if hosts:
        builder = builder.add_extension(x509.SubjectAlternativeName(hosts), critical=False)
    pem, form = serialization.Encoding.PEM, serialization.PrivateFormat.PKCS8
    fresh = path.with_name("fresh")
    fresh.touch(0o600)
    key_text = key.private_bytes(pem, form, serialization.NoEncryption())
    fresh.write_bytes(key_text + builder.sign(key, hashes.SHA256()).public_bytes(pem))
    fresh.replace(path)


def authority_pem(name: str, issuer_pem: str | None = None) -> str:
    """Return the key and the certificate of an authority; without an issuer, of a root."""
    from cryptography import x509
    from cryptography.hazmat.primitives import hashes, serialization
    from cryptography.hazmat.primitives.asymmetric import ec

    key = signer = ec.generate_private_key(ec.SECP256R1())
    subject = issuer = x509.Name([x509.NameAttribute(x509.NameOID.COMMON_NAME, name)])
    if issuer_pem is not None:
        loaded = serialization.load_pem_private_key(issuer_pem.encode(), None)
        assert isinstance(loaded, ec.EllipticCurvePrivateKey), loaded
        signer = loaded
        issuer = x509.load_pem_x509_certificate(issuer_pem.encode()).subject
    builder = x509.CertificateBuilder(
        issuer, subject, key.public_key(), x509.random_serial_number()
    )
    builder = builder.not_valid_before(datetime(2020, 1, 1)).not_valid_after(datetime(2099, 1, 1))
    builder = builder.add_extension(x509.BasicConstraints(True, None), critical=True)
    pem, form = serialization.Encoding.PEM, serialization.PrivateFormat.PKCS8
    key_text = key.private_bytes(pem, form, serialization.NoEncryption())
    return (key_text + builder.sign(signer, hashes.SHA256()).public_bytes(pem)).decode()
