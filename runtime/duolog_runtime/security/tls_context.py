"""TLS contexts created from files with certificates and keys.

This module owns reading the files, the errors about them, and reloading them while the server runs.
Other modules decide what the certificate of a peer permits.

The minimum is TLS 1.2, without renegotiation. TLS 1.3 uses no session tickets, so each connection
verifies its certificate. TLS 1.2 sessions can be resumed, but only with the context that created
them, because Python's ssl module cannot disable OpenSSL's session cache. A change of the trusted
certificate authorities creates a new context, so no older session can be resumed after it.
`TlsLayer.resumed_past_expiry` handles a resumed session whose certificate has expired since the
session began.
"""

import os
import re
import ssl
from collections.abc import Callable, Collection
from typing import Final, Literal

from duolog_protocol.errors import ConfigError
from duolog_protocol.stream_decoder import READ_BYTES
from duolog_protocol.tuples import NamedTuple

from ..clocks import Clock
from ..logs import Logger
from ..settings.given import HIDDEN
from ..settings.problems import SettingErrors, SettingUsageError
from ..system import HAS_FILE_MODES, as_file
from .certificate_rules import (
    CertificateTerms,
    Usage,
    ambiguity_text,
    ambiguous_names,
    refusal_of_chain,
    refusal_to_renew,
    time_text,
)

ClientAuth = Literal["none", "want", "need"]
"""Certificate of a client: "none": not requested; "want": requested; "need": required."""

LOOK_INTERVAL_MS: Final = 1_000
"""Minimum time between two checks of the files, which a connection or a health check causes."""
RETRY_INTERVAL_MS: Final = 10_000
"""Minimum time between two attempts to load the same refused files."""
MAX_FILE_BYTES: Final = 4 * 1024 * 1024
_HANDSHAKE_ROUNDS: Final = 3
"""A client has the certificate of the server after at most two round trips."""
_VERIFY: Final = {
    "none": ssl.CERT_NONE,
    "want": ssl.CERT_OPTIONAL,
    "need": ssl.CERT_REQUIRED,
}
_NEEDS_LIBRARY: Final = "needs the extra `keystores` of duolog-client: pip install cryptography"
_MISMATCH: Final = ("KEY_VALUES_MISMATCH", "KEY_TYPE_MISMATCH")
_WEAKNESSES: Final = {
    "CA_MD_TOO_WEAK": "has a certificate that is signed with SHA-1 or MD5, which can be forged: "
    "sign it again with `openssl x509 -req -sha256` or `keytool -gencert -sigalg SHA256withRSA`",
    "EE_KEY_TOO_SMALL": "has a key that is too short: create one with at least 2048 bits",
    "CA_KEY_TOO_SMALL": "has an authority whose key is too short: use at least 2048 bits",
}
_KAFKA_NAMES: Final = {
    "certificate_file": "keystore_location",
    "key_file": "key_location",
    "ca_file": "truststore_location",
}
VERSIONS: Final = {"TLSv1.2": ssl.TLSVersion.TLSv1_2, "TLSv1.3": ssl.TLSVersion.TLSv1_3}
_Signature = tuple[tuple[int, ...] | None, ...]
"""(modification time in ns, size, inode, mode) of each file, or None for a missing one"""


class WrongKeyPasswordError(ConfigError):
    """The password of a private key is wrong or missing."""


class StoreSecrets(NamedTuple):
    """The passwords of stores, and PEM texts that replace files, as Kafka's settings have them."""

    keystore_password: str = ""
    key_password: str = ""
    truststore_password: str = ""
    keystore_key: str = ""
    keystore_certificate_chain: str = ""
    truststore_certificates: str = ""

    def __repr__(self) -> str:
        return "<StoreSecrets>"


class TlsFiles(NamedTuple):
    """Paths of a server's certificate files, each in the format PEM, JKS or PKCS#12."""

    certificate_file: str
    """The server's certificate, followed by the certificates between it and the authority."""
    key_file: str = ""
    """Its private key; empty: the key is in the certificate file."""
    key_password_file: str = ""
    """File with the password of the key or its store in its first line; it has priority over
    `secrets`."""
    ca_file: str = ""
    """The authorities that may issue the certificates of clients."""
    client_auth: ClientAuth = "none"
    prefix: str = "tls_"
    """Prefix of the names of these settings, for error messages."""
    secrets: StoreSecrets = StoreSecrets()
    versions: tuple[str, ...] = tuple(VERSIONS)
    """The enabled names of `VERSIONS`; at least one."""
    checks_mode: bool = True
    """Whether a key in PEM format is refused if all users can read its file."""
    ciphers: str = ""
    """The suites for TLS 1.2 in OpenSSL's notation; empty: those of Python."""
    is_between_servers: bool = False
    """Whether other servers verify this certificate with the same authorities."""

    @property
    def has_identity(self) -> bool:
        """Whether there is a certificate with a key."""
        return bool(self.certificate_file or self.secrets.keystore_key)

    @property
    def has_authorities(self) -> bool:
        """Whether there are trusted certificates."""
        return bool(self.ca_file or self.secrets.truststore_certificates)

    def setting(self, field: str) -> str:
        """Return the name of the setting for a field. Settings with `ssl_` have Kafka's names."""
        return self.prefix + (_KAFKA_NAMES.get(field, field) if "ssl_" in self.prefix else field)


class _Offer(NamedTuple):
    """The certificate that a server presents, with what is needed to predict a peer's verdict."""

    certificate: bytes = b""
    """In DER; empty without a readable one."""
    terms: CertificateTerms | None = None
    trial: PeerContexts | None = None
    """Both ends of a handshake with another server; None if that server's authorities are
    unknown."""

    def verification_error(self) -> str | None:
        """Return why another server would not trust the certificate; None without a `trial`."""
        if self.trial is None:
            return None
        to_server, to_client = ssl.MemoryBIO(), ssl.MemoryBIO()
        client = self.trial.dialling.wrap_bio(to_client, to_server)
        server = self.trial.accepting.wrap_bio(to_server, to_client, server_side=True)
        for end in (client, server) * _HANDSHAKE_ROUNDS:
            try:
                end.do_handshake()
            except ssl.SSLWantReadError:
                continue
            except ssl.SSLCertVerificationError as error:
                return error.verify_message
            except ssl.SSLError as error:
                return str(error)
        return None

    def is_verified(self) -> bool:
        """Return whether another server is known to trust the certificate."""
        return self.trial is not None and self.verification_error() is None


class FollowedFiles[T]:
    """An object that is loaded from the files and reloaded when they change.

    The previous object stays if the files cannot be loaded, or if peers would refuse the new
    certificate (see the module `certificate_rules`). Such files are tried again. Open connections
    keep the object with which they started.
    """

    def __init__(
        self,
        files: TlsFiles,
        clock: Clock,
        log: Logger,
        load: Callable[[TlsFiles], T],
        usages: Collection[Usage] = (),
        hosts: Collection[str] = (),
    ) -> None:
        """Load the files. Raises ConfigError.

        The server needs its certificate for `usages`, and clients reach it at `hosts`.
        """
        self.scratch = memoryview(bytearray(READ_BYTES))
        """Buffer for the encrypted data of all connections of one event loop."""
        self._files = files
        self._clock = clock
        self._log = log
        self._load = load
        self._usages = usages
        self._hosts = hosts
        self._source = files.certificate_file or files.setting("keystore_certificate_chain")
        self._signature = _signature(files)
        self._loaded = load(files)
        offer = _offer_of(files)
        self.certificate = offer.certificate
        """The certificate in use, in DER; empty if there is none."""
        self._terms = offer.terms
        self._is_verified = offer.is_verified()
        """Whether the own authorities accepted the certificate in use when it was loaded."""
        self._refusal = ""
        """Why the present files are not in use; empty if they are."""
        self._refused = _Offer()
        """The certificate of the present files, if it is the reason for the refusal."""
        self._has_refused_authorities = False
        self._looked_ms = self._tried_ms = clock.now_ms()
        self._ambiguous: set[str] = set()
        """The names that several of the authorities in use have."""
        self._note_authorities()
        self._expired: CertificateTerms | None = None

    def covers(self, host: str) -> bool:
        """Return whether clients that connect to this host accept the certificate in use."""
        return self._terms is not None and self._terms.covers(host)

    def current(self) -> T:
        """Return the object for a new connection. Reloads changed files."""
        now_ms = self._clock.now_ms()
        if now_ms - self._looked_ms >= LOOK_INTERVAL_MS:
            self._looked_ms = now_ms
            signature = _signature(self._files)
            is_retry_due = self._refusal and now_ms - self._tried_ms >= RETRY_INTERVAL_MS
            if signature != self._signature or (is_retry_due and not self._is_still_unfit()):
                self._signature, self._tried_ms = signature, now_ms
                self._renew()
        self._log_expiry()
        return self._loaded

    def _log_expiry(self) -> None:
        """Log an expired certificate once, because `health` cannot connect to report it."""
        terms = self._terms
        if terms and terms is not self._expired and self._clock.wall_ms() > terms.end_ms:
            self._expired = terms
            reason = f"the certificate in {self._source} expired at {time_text(terms.end_ms)}"
            advice = "renew it; a replaced file needs no restart"
            self._log.warning("tls_certificate_expired", reason=reason, advice=advice)

    def terms(self) -> CertificateTerms | None:
        """Return the terms of the certificate for new connections; None if they are unknown."""
        self.current()
        return self._terms

    def defect_warning(self, wall_ms: int) -> str | None:
        """Describe a refused renewal or an unfit certificate, as the end of a sentence.

        The subject of that sentence is the server.
        """
        terms = self.terms()
        if self._refusal:
            return (
                "is still using its old certificate, because it rejected the new files: "
                f"{self._refusal}"
            )
        defects = {} if terms is None else terms.defects(self._usages, wall_ms)
        defects.pop("end", None)  # see `expiry_warning`
        if not defects:
            return None
        text = " and ".join(defects.values())
        return f"has a certificate in {self._source} that {text}, so peers may reject it: renew it"

    def expiry_warning(self, wall_ms: int) -> str | None:
        """Describe a certificate that expires soon, in the form of `defect_warning`."""
        terms = self.terms()
        if terms is None or not terms.expires_soon(wall_ms):
            return None
        return (
            f"has a certificate in {self._source} that is valid only until "
            f"{time_text(terms.end_ms)}: replace the file (no restart is needed)"
        )

    def _is_still_unfit(self) -> bool:
        """Return whether the refused certificate would be refused now too.

        This check reads no file, because loading a key store can take 300 ms.
        """
        return self._has_refused_authorities or self._refusal_of(self._refused) is not None

    def _refusal_of(self, new: _Offer) -> str | None:
        old_terms, wall_ms = self._terms, self._clock.wall_ms()
        if old_terms is None or new.terms is None or wall_ms > old_terms.end_ms:
            return None
        if refusal := refusal_to_renew(old_terms, new.terms, self._usages, self._hosts, wall_ms):
            return refusal
        if self._is_verified and (error := new.verification_error()):
            return (
                f"the CAs in {self._files.setting('ca_file')} cannot verify ({error}): install "
                "the full chain, or first add its CA on all servers"
            )
        # Only a listener that asks for certificates completes its chain from its own authorities.
        if self._is_verified and self._files.client_auth != "none":
            return None
        return refusal_of_chain(old_terms, new.terms)

    def _renew(self) -> None:
        files = self._files
        self._refused, self._has_refused_authorities = _Offer(), False
        try:
            loaded, offer = self._load(files), _offer_of(files)
            self._check(offer)
            self._check_authorities(loaded)
        except ConfigError as error:
            if str(error) != self._refusal:
                self._log.warning("tls_renewal_failed", reason=str(error))
            self._refusal = str(error)
            return
        if _signature(files) != self._signature:
            return  # the check may have seen other files than the load; the next look repeats both
        self._warn_if_chain_ends(offer.terms)
        self._loaded, self.certificate, self._terms = loaded, offer.certificate, offer.terms
        self._is_verified = offer.is_verified()
        self._refusal = ""
        self._log.info("tls_renewed", certificate=files.certificate_file)
        self._note_authorities()

    def _ambiguous_names(self, loaded: T) -> set[str]:
        context = loaded.accepting if isinstance(loaded, PeerContexts) else loaded
        if not (self._files.has_authorities and isinstance(context, ssl.SSLContext)):
            return set()
        return ambiguous_names(context.get_ca_certs(binary_form=True))

    def _note_authorities(self) -> None:
        known, self._ambiguous = self._ambiguous, self._ambiguous_names(self._loaded)
        if names := self._ambiguous - known:
            reason = f"{self._files.setting('ca_file')} {ambiguity_text(names)}"
            self._log.warning("tls_authorities_ambiguous", reason=reason)

    def _check_authorities(self, loaded: T) -> None:
        """Raise ConfigError if a second authority has the name of one that omits key identifiers.

        The certificate in use is the only evidence of what an authority issues.
        """
        files, terms = self._files, self._terms
        if terms is None or terms.names_issuer_key:
            return
        if terms.issuer in self._ambiguous_names(loaded) - self._ambiguous:
            self._has_refused_authorities = True
            raise ConfigError(
                files.setting("ca_file"), files.ca_file, ambiguity_text([terms.issuer])
            )

    def _warn_if_chain_ends(self, new: CertificateTerms | None) -> None:
        """A lone certificate of another issuer is right only if the peers trust that issuer."""
        had_chain = self._terms is not None and bool(self._terms.intermediates)
        if had_chain and new is not None and not new.intermediates:
            advice = "if the issuer is an intermediate authority, install the full chain"
            self._log.warning("tls_renewed_without_chain", issuer=new.issuer, advice=advice)

    def _check(self, new: _Offer) -> None:
        """Raise ConfigError if a certificate must not replace the one in use."""
        if refusal := self._refusal_of(new):
            self._refused = new
            setting, path = self._files.setting("certificate_file"), self._files.certificate_file
            raise ConfigError(setting, path, f"the file has a certificate that {refusal}")


def _offer_of(files: TlsFiles) -> _Offer:
    """Read the certificate and those that follow it. Raises ConfigError."""
    from .keystores import certificates_of_pem

    if not files.has_identity:
        return _Offer()

    from .certificate_reading import terms_of

    accepting = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    pem = _load_own(accepting, files)
    try:
        certificate, *issuers = certificates_of_pem(pem.decode("latin-1"))
    except ValueError:  # OpenSSL reads further forms of PEM
        return _Offer()
    trial = None
    if files.is_between_servers and files.has_authorities:
        dialling = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        dialling.check_hostname = False
        _load_authorities(dialling, files)
        trial = PeerContexts(accepting, dialling)
    return _Offer(certificate, terms_of(certificate, issuers), trial)


class ServerTls(FollowedFiles[ssl.SSLContext]):
    """The TLS context for new connections of a server."""

    def __init__(
        self,
        files: TlsFiles,
        clock: Clock,
        log: Logger,
        usages: tuple[Usage, ...] = ("serverAuth",),
        hosts: Collection[str] = (),
    ) -> None:
        """Load the files. Raises ConfigError."""
        super().__init__(files, clock, log, server_tls_context, usages, hosts)


class PeerContexts(NamedTuple):
    """The TLS contexts of a server for connections to and from other servers of its cluster."""

    accepting: ssl.SSLContext
    dialling: ssl.SSLContext


class PeerTls(FollowedFiles[PeerContexts]):
    """The TLS contexts for connections between servers, which trust one authority.

    Both ends must present a certificate. The contexts do not check host names: they accept each
    certificate of the authority.
    """

    def __init__(
        self, files: TlsFiles, clock: Clock, log: Logger, hosts: Collection[str] = ()
    ) -> None:
        """Load the files. Raises ConfigError."""
        files = files._replace(is_between_servers=True)
        super().__init__(files, clock, log, peer_tls_contexts, ("serverAuth", "clientAuth"), hosts)


def peer_tls_contexts(files: TlsFiles) -> PeerContexts:
    """Create the contexts from the files. `client_auth` must be "need". Raises ConfigError."""
    assert files.client_auth == "need", files
    accepting = server_tls_context(files)
    dialling = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    dialling.check_hostname = False
    _load_own(dialling, files)
    _load_authorities(dialling, files)
    _limit_versions(dialling, files)
    return PeerContexts(accepting, dialling)


def dialling_tls_context(files: TlsFiles, *, check_hostname: bool) -> ssl.SSLContext:
    """Create the context with which a server connects to another one. Raises ConfigError.

    Without `ca_file`, it trusts the authorities of the system.
    """
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname = check_hostname
    _limit_versions(context, files)
    if files.has_authorities:
        _load_authorities(context, files)
    else:
        context.load_default_certs()
    if files.has_identity:
        _load_own(context, files)
    return context


def server_tls_context(files: TlsFiles) -> ssl.SSLContext:
    """Create the context of a server from its files.

    Raises ConfigError with the name of the setting.
    """
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    _limit_versions(context, files)
    context.options |= ssl.OP_NO_RENEGOTIATION
    context.num_tickets = 0
    context.verify_mode = _VERIFY[files.client_auth]
    problems = SettingErrors()
    with problems:
        _load_own(context, files)
    with problems:
        if files.client_auth != "none":
            if not files.has_authorities:
                rule = f"is required, because {files.prefix}client_auth requests certificates"
                raise SettingUsageError(files.setting("ca_file"), "", rule)
            _load_authorities(context, files)
    problems.check()
    return context


def enabled_versions(setting: str, text: str) -> tuple[str, ...]:
    """Return the supported names in Java's list of protocols; all for an empty list."""
    listed = {each.strip().lower() for each in text.split(",")} - {""}
    found = tuple(each for each in VERSIONS if each.lower() in listed or not listed)
    if not found:
        raise ConfigError(setting, text, f"must contain {' or '.join(VERSIONS)}")
    return found


def _limit_versions(context: ssl.SSLContext, files: TlsFiles) -> None:
    context.minimum_version = min(VERSIONS[each] for each in files.versions)
    if "TLSv1.3" not in files.versions:
        context.maximum_version = ssl.TLSVersion.TLSv1_2
    if files.ciphers:
        context.set_ciphers(f"@SECLEVEL=2:{files.ciphers}")


def _load_own(context: ssl.SSLContext, files: TlsFiles) -> bytes:
    """Load the certificate and its key, and return PEM text with the chain. Raises ConfigError."""
    from . import keystores

    field, value, secrets = files.setting("certificate_file"), files.certificate_file, files.secrets
    password = secrets.key_password
    if files.key_password_file:
        text = _read(files.setting("key_password_file"), files.key_password_file, private=True)
        password = text.split(b"\n", 1)[0].rstrip(b"\r").decode(errors="surrogateescape")
    if secrets.keystore_key:
        field, value = files.setting("keystore_key"), HIDDEN
    elif not keystores.is_java_store(content := _read(field, value)):
        _load_pem_files(context, files, password or secrets.keystore_password)
        return content
    try:
        identity = (
            keystores.identity_of_pem(
                secrets.keystore_certificate_chain, secrets.keystore_key, password
            )
            if secrets.keystore_key
            else keystores.identity_of_store(content, secrets.keystore_password, password)
        )
        with as_file(identity.pem) as path:
            context.load_cert_chain(path, password=identity.password)
    except UnicodeError:
        raise ConfigError(field, value, "has a password that is not UTF-8") from None
    except OSError as error:  # an SSLError is an OSError
        raise ConfigError(field, value, _refusal(error)) from error
    except keystores.KeyPasswordError as error:
        raise WrongKeyPasswordError(field, value, str(error)) from None
    except ValueError as error:
        raise ConfigError(field, value, str(error)) from None
    except ImportError:
        raise ConfigError(field, value, _NEEDS_LIBRARY) from None
    return identity.pem


def _refusal(error: OSError) -> str:
    return _WEAKNESSES.get(getattr(error, "reason", ""), f"cannot be loaded: {error}")


def _load_pem_files(context: ssl.SSLContext, files: TlsFiles, secret: str) -> None:
    certificate_field = files.setting("certificate_file")
    password_field = files.setting("key_password_file")
    key_field, key_file = files.setting("key_file"), files.key_file
    certificate = _read(certificate_field, files.certificate_file)
    if not key_file:
        key_field, key_file = certificate_field, files.certificate_file
    key = _read(key_field, key_file, private=files.checks_mode)
    _require_pem(certificate_field, files.certificate_file, certificate, "CERTIFICATE", "yours")
    _require_pem(key_field, key_file, key, "PRIVATE KEY", "the certificate's key")

    def password() -> bytes:
        if not secret:
            has_setting = files.prefix in ("tls_", "ssl_")
            rule = f"is encrypted: set {password_field}" if has_setting else "is encrypted"
            raise ConfigError(key_field, key_file, rule)
        return secret.encode(errors="surrogateescape")

    try:
        context.load_cert_chain(files.certificate_file, key_file, password)
    except ssl.SSLError as error:
        if error.reason in _WEAKNESSES:
            raise ConfigError(certificate_field, files.certificate_file, _refusal(error)) from error
        if error.reason in _MISMATCH:
            rule = (
                f"the private key does not belong to the certificate in {files.certificate_file}: "
                "use the key for which that certificate was issued"
            )
        elif not _has_whole_certificates(certificate):  # OpenSSL's error names no file
            rule = "is incomplete or damaged: write the whole file again"
            raise ConfigError(certificate_field, files.certificate_file, rule) from error
        elif files.key_password_file:
            rule = f"cannot be loaded with the password in {files.key_password_file}: {error}"
        elif secret and b"ENCRYPTED" in key:
            rule = "cannot be opened: the password of its key is wrong, or the file is damaged"
            raise WrongKeyPasswordError(key_field, key_file, rule) from error
        else:
            rule = f"cannot be loaded: {error}"
        raise ConfigError(key_field, key_file, rule) from error
    except (OSError, ValueError) as error:
        raise ConfigError(key_field, key_file, f"cannot be loaded: {error}") from error


def _has_whole_certificates(pem: bytes) -> bool:
    try:
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        context.load_verify_locations(cadata=pem.decode("ascii", "ignore"))
    except ssl.SSLError:
        return False
    return True


def client_tls_context(
    ca_file: str | None = None,
    certificate_file: str | None = None,
    key_file: str | None = None,
    key_password: str | None = None,
    check_hostname: bool = True,
    ca_password: str | None = None,
) -> ssl.SSLContext:
    """Create a TLS context for a client, which verifies the certificate of the server.

    - `ca_file`, `ca_password`: the trusted authorities; default: those of the system.
    - `certificate_file`, `key_file`, `key_password`: certificate of the client, if the server
      requires one. The key can be in the certificate file.
    - `check_hostname`: also verify the name of the server.

    Each file can have the format PEM, JKS or PKCS#12. Raises ConfigError if one cannot be loaded.
    """
    secrets = StoreSecrets(key_password=key_password or "", truststore_password=ca_password or "")
    if "" in (ca_file, certificate_file):
        raise ConfigError("ca_file" if ca_file == "" else "certificate_file", "", "is empty")
    files = TlsFiles(
        certificate_file or "",
        key_file or "",
        ca_file=ca_file or "",
        prefix="",
        secrets=secrets,
        checks_mode=False,
    )
    return dialling_tls_context(files, check_hostname=check_hostname)


def _load_authorities(context: ssl.SSLContext, files: TlsFiles) -> None:
    """Trust each certificate, also one that is not self-signed, as Java does."""
    from . import keystores

    field, value, secrets = files.setting("ca_file"), files.ca_file, files.secrets
    trusted: str | bytes
    try:
        if secrets.truststore_certificates:
            field, value = files.setting("truststore_certificates"), HIDDEN
            trusted = b"".join(keystores.certificates_of_pem(secrets.truststore_certificates))
        elif keystores.is_java_store(content := _read(field, value)):
            trusted = b"".join(keystores.trusted_of_store(content, secrets.truststore_password))
        else:
            _require_pem(field, value, content, "CERTIFICATE", "that of your CA")
            trusted = content.decode("ascii", "ignore")
        context.load_verify_locations(cadata=trusted)
    except (ssl.SSLError, TypeError) as error:
        raise ConfigError(field, value, f"cannot be loaded: {error}") from error
    except ValueError as error:
        raise ConfigError(field, value, str(error)) from None
    except ImportError:
        raise ConfigError(field, value, _NEEDS_LIBRARY) from None
    context.verify_flags |= ssl.VERIFY_X509_PARTIAL_CHAIN


def _read(field: str, path: str, *, private: bool = False) -> bytes:
    """Read a file.

    A private one must not be accessible for users other than its owner and group.
    """
    try:
        with open(path, "rb") as file:
            content = file.read(MAX_FILE_BYTES + 1)
            if private and HAS_FILE_MODES and os.fstat(file.fileno()).st_mode & 0o007:
                rule = "is accessible for all users of this machine: run chmod o= on it"
                raise ConfigError(field, path, rule)
    except OSError as error:
        raise ConfigError(field, path, f"cannot be read: {error.strerror or error}") from error
    if len(content) > MAX_FILE_BYTES:
        raise ConfigError(field, path, f"is larger than {MAX_FILE_BYTES} bytes")
    return content


def _require_pem(field: str, path: str, content: bytes, what: str, whose: str) -> None:
    if f"{what}-----".encode() not in content:
        remedy = f"add {whose} to the file, or convert the file with openssl if it is in DER format"
        raise ConfigError(field, path, f"contains no {what.lower()} in PEM format: {remedy}")
    if not re.search(rb"-----BEGIN [\w ]+-----[^!-~]*[\r\n]", content):
        rule = "has lost its line breaks: give BEGIN and END their own lines, with no literal \\n"
        raise ConfigError(field, path, rule)


def _signature(files: TlsFiles) -> _Signature:
    return tuple(
        _stat(path)
        for path in (files.certificate_file, files.key_file, files.key_password_file, files.ca_file)
        if path
    )


def _stat(path: str) -> tuple[int, ...] | None:
    try:
        found = os.stat(path)
    except OSError:
        return None
    return found.st_mtime_ns, found.st_size, found.st_ino, found.st_mode
