"""TLS contexts created from files with certificates and keys.

Owns reading the files, the errors about them, and reloading them while the server runs. Other
modules decide what the certificate of a peer permits.

The minimum is TLS 1.2, without renegotiation. TLS 1.3 uses no session tickets, so each connection
verifies its certificate. TLS 1.2 sessions can be resumed, but only with the context that created
them, because Python's ssl module cannot disable OpenSSL's session cache. New authorities apply at
once, because they are loaded into a new context. For a certificate that has expired since the
session began, see `TlsLayer.resumed_past_expiry`.
"""

from __future__ import annotations

import os
import ssl
from collections.abc import Callable
from typing import Final, Generic, Literal, NamedTuple, TypeVar

from duolog_protocol.errors import ConfigError
from duolog_protocol.stream_decoder import READ_BYTES

from .clocks import Clock
from .logs import Logger

ClientAuth = Literal["none", "want", "need"]
"""Certificate of a client: "none": not requested; "want": requested; "need": required."""

LOOK_INTERVAL_MS: Final = 1_000
"""Minimum time between two checks of the files. They are checked only when a client connects."""
MAX_FILE_BYTES: Final = 4 * 1024 * 1024
_VERIFY: Final = {
    "none": ssl.CERT_NONE,
    "want": ssl.CERT_OPTIONAL,
    "need": ssl.CERT_REQUIRED,
}
_MISMATCH: Final = ("KEY_VALUES_MISMATCH", "KEY_TYPE_MISMATCH")
_KAFKA_NAMES: Final = {
    "certificate_file": "keystore_location",
    "key_file": "key_location",
    "ca_file": "truststore_location",
}
_JAVA_KEYSTORES: Final = (b"\xfe\xed\xfe\xed", b"\xce\xce\xce\xce")
_PKCS12_VERSION: Final = b"\x02\x01\x03"
_Signature = tuple[tuple[int, int, int] | None, ...]
"""(modification time in ns, size, inode) of each file, or None for a missing one"""


T = TypeVar("T")


class TlsFiles(NamedTuple):
    """Paths of a server's certificate files, all in PEM format."""

    certificate_file: str
    """The server's certificate, followed by the certificates between it and the authority."""
    key_file: str = ""
    """Its private key; empty: the key is in the certificate file."""
    key_password_file: str = ""
    """File with the password of the key in its first line; empty: the key is not encrypted. Only
    for connections of clients."""
    ca_file: str = ""
    """The authorities that may issue the certificates of clients."""
    client_auth: ClientAuth = "none"
    prefix: str = "tls_"
    """Prefix of the names of these settings, for error messages."""

    def setting(self, field: str) -> str:
        """Return the name of the setting for a field. Settings with `ssl_` have Kafka's names."""
        return self.prefix + (_KAFKA_NAMES.get(field, field) if "ssl_" in self.prefix else field)


class FollowedFiles(Generic[T]):
    """An object that is loaded from the files and reloaded when they change.

    If reloading fails, this is logged, and the previous object is used until the files change
    again. Open connections keep the object with which they started.
    """

    def __init__(
        self, files: TlsFiles, clock: Clock, log: Logger, load: Callable[[TlsFiles], T]
    ) -> None:
        """Load the files. Raises ConfigError."""
        self.scratch = memoryview(bytearray(READ_BYTES))
        """Buffer for the encrypted data of all connections of one event loop."""
        self._files = files
        self._clock = clock
        self._log = log
        self._load = load
        self._signature = _signature(files)
        self._loaded = load(files)
        self._looked_ms = clock.now_ms()

    def current(self) -> T:
        """Return the object for a new connection. Reloads changed files."""
        now_ms = self._clock.now_ms()
        if now_ms - self._looked_ms >= LOOK_INTERVAL_MS:
            self._looked_ms = now_ms
            signature = _signature(self._files)
            if signature != self._signature:
                self._signature = signature
                self._renew()
        return self._loaded

    def _renew(self) -> None:
        try:
            self._loaded = self._load(self._files)
        except ConfigError as error:
            self._log.warning("tls_renewal_failed", reason=str(error))
        else:
            self._log.info("tls_renewed", certificate=self._files.certificate_file)


class ServerTls(FollowedFiles[ssl.SSLContext]):
    """The TLS context for new connections of a server."""

    def __init__(self, files: TlsFiles, clock: Clock, log: Logger) -> None:
        """Load the files. Raises ConfigError."""
        super().__init__(files, clock, log, server_tls_context)


class PeerContexts(NamedTuple):
    """The TLS contexts of a server for connections to and from other servers of its cluster."""

    accepting: ssl.SSLContext
    dialling: ssl.SSLContext


class PeerTls(FollowedFiles[PeerContexts]):
    """The TLS contexts for connections between servers, which trust one authority.

    Both ends must present a certificate, and TLS 1.3 is required. Host names are not checked: each
    certificate of the authority is accepted. The authority must therefore issue certificates only
    for these servers.
    """

    def __init__(self, files: TlsFiles, clock: Clock, log: Logger) -> None:
        """Load the files. Raises ConfigError."""
        super().__init__(files, clock, log, peer_tls_contexts)


def peer_tls_contexts(files: TlsFiles) -> PeerContexts:
    """Create the contexts from the files. `client_auth` must be "need". Raises ConfigError."""
    assert files.client_auth == "need", files
    accepting = server_tls_context(files)
    dialling = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    dialling.check_hostname = False
    _load_own(dialling, files)
    _load_authorities(dialling, files.ca_file, files.setting("ca_file"))
    for each in (accepting, dialling):
        each.minimum_version = ssl.TLSVersion.TLSv1_3
    return PeerContexts(accepting, dialling)


def dialling_tls_context(files: TlsFiles, *, check_hostname: bool) -> ssl.SSLContext:
    """Create the context with which a server connects to another one. Raises ConfigError.

    Without `ca_file`, it trusts the authorities of the system.
    """
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname = check_hostname
    if files.ca_file:
        _load_authorities(context, files.ca_file, files.setting("ca_file"))
    else:
        context.load_default_certs()
    if files.certificate_file:
        _load_own(context, files)
    return context


def server_tls_context(files: TlsFiles) -> ssl.SSLContext:
    """Create the context of a server from its files.

    Raises ConfigError with the name of the setting.
    """
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.minimum_version = ssl.TLSVersion.TLSv1_2
    context.options |= ssl.OP_NO_RENEGOTIATION
    context.num_tickets = 0
    _load_own(context, files)
    context.verify_mode = _VERIFY[files.client_auth]
    if files.client_auth != "none":
        ca_field = files.setting("ca_file")
        if not files.ca_file:
            rule = f"is required, because {files.prefix}client_auth requests certificates"
            raise ConfigError(ca_field, "", rule)
        _load_authorities(context, files.ca_file, ca_field)
    return context


def _load_own(context: ssl.SSLContext, files: TlsFiles) -> None:
    """Load the certificate and its key. Raises ConfigError."""
    certificate_field = files.setting("certificate_file")
    password_field = files.setting("key_password_file")
    key_field, key_file = files.setting("key_file"), files.key_file
    certificate = _read(certificate_field, files.certificate_file)
    if not key_file:
        key_field, key_file = certificate_field, files.certificate_file
    key = _read(key_field, key_file, private=True)
    _require_pem(certificate_field, files.certificate_file, certificate, "CERTIFICATE")
    _require_pem(key_field, key_file, key, "PRIVATE KEY")

    def password() -> bytes:
        if not files.key_password_file:
            has_setting = files.prefix in ("tls_", "ssl_")
            rule = f"is encrypted: set {password_field}" if has_setting else "must not be encrypted"
            raise ConfigError(key_field, key_file, rule)
        text = _read(password_field, files.key_password_file, private=True)
        return text.split(b"\n", 1)[0].rstrip(b"\r")

    try:
        context.load_cert_chain(files.certificate_file, key_file, password)
    except ssl.SSLError as error:
        if error.reason in _MISMATCH:
            rule = f"does not belong to the certificate in {files.certificate_file}"
        elif files.key_password_file:
            rule = f"cannot be loaded with the password in {files.key_password_file}: {error}"
        else:
            rule = f"cannot be loaded: {error}"
        raise ConfigError(key_field, key_file, rule) from error
    except (OSError, ValueError) as error:
        raise ConfigError(key_field, key_file, f"cannot be loaded: {error}") from error


def client_tls_context(
    ca_file: str | None = None,
    certificate_file: str | None = None,
    key_file: str | None = None,
    key_password: str | None = None,
    check_hostname: bool = True,
) -> ssl.SSLContext:
    """Create a TLS context for a client, which verifies the certificate of the server.

    - `ca_file`: PEM file with the trusted authorities; default: those of the system.
    - `certificate_file`, `key_file`, `key_password`: certificate of the client, if the server
      requires one. The key can be in the certificate file.
    - `check_hostname`: also verify the name of the server.

    Raises ConfigError if a file cannot be loaded.
    """
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.minimum_version = ssl.TLSVersion.TLSv1_2
    context.check_hostname = check_hostname
    if ca_file is None:
        context.load_default_certs()
    else:
        _load_authorities(context, ca_file)
    if certificate_file is not None:
        try:
            context.load_cert_chain(certificate_file, key_file, lambda: key_password or "")
        except (OSError, ValueError) as error:  # an SSLError is an OSError
            if isinstance(error, ssl.SSLError):
                _read("certificate_file", certificate_file)  # recognizes Java's formats
            rule = f"cannot be loaded: {error}"
            raise ConfigError("certificate_file", certificate_file, rule) from error
    return context


def _load_authorities(context: ssl.SSLContext, path: str, field: str = "tls_ca_file") -> None:
    authorities = _read(field, path)
    _require_pem(field, path, authorities, "CERTIFICATE")
    try:
        context.load_verify_locations(cadata=authorities.decode("ascii", "ignore"))
    except (ssl.SSLError, ValueError, TypeError) as error:
        raise ConfigError(field, path, f"cannot be loaded: {error}") from error


def _read(field: str, path: str, *, private: bool = False) -> bytes:
    """Read a file.

    A private one must not be accessible for users other than its owner and group.
    """
    try:
        with open(path, "rb") as file:
            content = file.read(MAX_FILE_BYTES + 1)
            _refuse_java_format(field, path, content[:8])
            if private and os.fstat(file.fileno()).st_mode & 0o007:
                rule = "is accessible for all users of this machine: run chmod o= on it"
                raise ConfigError(field, path, rule)
    except OSError as error:
        raise ConfigError(field, path, f"cannot be read: {error.strerror or error}") from error
    if len(content) > MAX_FILE_BYTES:
        raise ConfigError(field, path, f"is larger than {MAX_FILE_BYTES} bytes")
    return content


def _refuse_java_format(field: str, path: str, start: bytes) -> None:
    """Raise ConfigError with the converting command, if a file begins like JKS or PKCS#12."""
    is_jks = start.startswith(_JAVA_KEYSTORES)
    if not is_jks and not (start.startswith(b"\x30") and _PKCS12_VERSION in start):
        return
    from shlex import quote

    source, kind, first = quote(str(path)), "PKCS#12", ""
    if is_jks:
        first = f"keytool -importkeystore -srckeystore {source} -destkeystore "
        source, kind = quote(f"{path}.p12"), "JKS"
        first += f"{source} -deststoretype PKCS12 && "
    option = "-nokeys" if field.endswith(("ca_file", "truststore_location")) else "-nodes"
    command = f"{first}openssl pkcs12 -in {source} {option} -out {quote(f'{path}.pem')}"
    raise ConfigError(field, path, f"is a {kind} file; convert it to PEM: {command}")


def _require_pem(field: str, path: str, content: bytes, what: str) -> None:
    if f"{what}-----".encode() not in content:
        raise ConfigError(field, path, f"contains no {what.lower()} in PEM format")


def _signature(files: TlsFiles) -> _Signature:
    return tuple(
        _stat(path)
        for path in (files.certificate_file, files.key_file, files.key_password_file, files.ca_file)
        if path
    )


def _stat(path: str) -> tuple[int, int, int] | None:
    try:
        found = os.stat(path)
    except OSError:
        return None
    return found.st_mtime_ns, found.st_size, found.st_ino
