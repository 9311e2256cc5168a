"""Converts the TLS settings of Apache ZooKeeper, for clients and between members.

Names are written as in the module `zoo_names`. Source: ZooKeeper 3.9 `X509Util`,
`SSLContextAndOptions`, and the Administrator's Guide.
"""

import re
from typing import Final

from duolog_runtime.daemon.config import require
from duolog_runtime.security.tls_context import VERSIONS, enabled_versions
from duolog_runtime.settings.given import HIDDEN, Given
from duolog_runtime.settings.problems import SettingUsageError
from duolog_runtime.settings.text_files import read_secret

from .config import TlsOptions

NAMES: Final = (
    r"secureclientport(address)?|clientportunification|sslquorum|tlsclientenable|tlsportnumber"
    r"|ssl(quorum)?((key|trust)store(location|password|passwordpath|type)|clientauth|protocol"
    r"|enabledprotocols|ciphersuites|(client)?hostnameverification|authprovider)"
)
"""Pattern of the settings that this module converts."""
_PEER: Final = "sslquorum"
_CLIENT_FIELDS: Final = {
    "sslclientauth": "tls_client_auth",
    "secureclientport": "tls_port",
    "secureclientportaddress": "tls_host",
}
_TLS_13_SUITES: Final = frozenset(
    {"TLS_AES_128_GCM_SHA256", "TLS_AES_256_GCM_SHA384", "TLS_CHACHA20_POLY1305_SHA256"}
)
_TLS_12_SUITES: Final = {
    f"TLS_ECDHE_{key}_WITH_{java}": f"ECDHE-{key}-{openssl}"
    for key in ("ECDSA", "RSA")
    for java, openssl in (
        ("AES_128_GCM_SHA256", "AES128-GCM-SHA256"),
        ("AES_256_GCM_SHA384", "AES256-GCM-SHA384"),
        ("CHACHA20_POLY1305_SHA256", "CHACHA20-POLY1305"),
        ("AES_128_CBC_SHA256", "AES128-SHA256"),
        ("AES_256_CBC_SHA384", "AES256-SHA384"),
    )
}
"""Java's name -> OpenSSL's name."""


def is_on(entry: Given) -> bool:
    """Return the value of a switch. Raises ConfigError."""
    value = entry.value.lower()
    is_valid = value in ("true", "yes", "1", "0", "", "false", "no")
    require(is_valid, entry.origin, entry.value, "must be true or false")
    return value in ("true", "yes", "1")


class ZooTls:
    """The settings that match `NAMES`, and their conversion."""

    def __init__(self) -> None:
        self.entries: dict[str, Given] = {}
        self.secrets: dict[str, object] = {"store_passwords": ("", "")}
        """The fields of `ServerConfig` that are no settings."""
        self.origins: dict[str, str] = {}
        """The names that the user wrote for the settings of zkserver."""
        self.without_effect: list[str] = []

    def convert(self, fields: dict[str, str], default_host: str) -> None:
        """Add the settings of zkserver to `fields`. Raises ConfigError.

        `default_host` is the address of a port for which the file names none.
        """
        of_peers = [each for name, each in self.entries.items() if name.startswith(_PEER)]
        if self._switch(_PEER):
            self._convert_peers(fields)
        else:
            self._leave_unused(of_peers, "unused_peer_tls_setting")
        if self._switch("tlsclientenable"):  # the defaults of Bitnami's image
            origin = self.entries["tlsclientenable"].origin
            port = self._text("tlsportnumber") or "3181"
            self.entries.setdefault("secureclientport", Given("", port, origin))
            fields.setdefault("port", "2181")
        has_port = "secureclientport" in self.entries or self._switch("clientportunification")
        if has_port:
            self._convert_clients(fields, default_host)
            return
        of_clients = [each for each in self.entries.values() if each not in of_peers]
        self._leave_unused(of_clients, "unused_tls_setting")
        asks_for_tls = self._text("sslkeystorelocation") or self._text("sslclientauth")
        rule = "must be set together with ssl.keyStore.location to enable TLS"
        require(
            not asks_for_tls or self._switch(_PEER), "secureClientPort", "", rule, SettingUsageError
        )

    def _leave_unused(self, entries: list[Given], field: str) -> None:
        """`ServerConfig` refuses such settings if those of zkserver turn TLS on."""
        self.without_effect += [each.name for each in entries]
        origins = [each.origin for each in entries if each.value.lower() not in ("false", "no")]
        self.secrets[field] = origins[0] if origins else ""

    def _convert_peers(self, fields: dict[str, str]) -> None:
        for store, field in (("key", "certificate"), ("trust", "ca")):
            rule = f"requires ssl.quorum.{store}Store.location"
            entry = self.entries.get(f"{_PEER}{store}storelocation")
            require(entry is not None, self.entries[_PEER].origin, HIDDEN, rule, SettingUsageError)
            self._copy(f"{_PEER}{store}storelocation", fields, f"peer_tls_{field}_file")
        reason = "zkserver requires a certificate from every member"
        self._require_value(f"{_PEER}clientauth", "need", reason)
        if self._switch(f"{_PEER}hostnameverification", default=True):
            checks_callers = self._switch(f"{_PEER}clienthostnameverification", default=True)
            fields["peer_tls_host_check"] = "both" if checks_callers else "outgoing"
        self.secrets["peer_tls_options"] = self._options(_PEER)
        self.secrets["peer_store_passwords"] = self._passwords(_PEER)

    def _convert_clients(self, fields: dict[str, str], default_host: str) -> None:
        """Without a plain port, the only port requires TLS."""
        port, host = self._text("secureclientport"), self._text("secureclientportaddress")
        host = host.strip("[]")
        setting = "secureClientPort" if port else "client.portUnification"
        rule = "must be set together with ssl.keyStore.location to enable TLS"
        require("sslkeystorelocation" in self.entries, setting, port or "true", rule)
        if port and "port" in fields:
            fields["tls_port"] = port
            # Files without sslQuorum have always had both ports on one address.
            has_other_default = fields.get("host", default_host) != default_host
            if host or (has_other_default and self._switch(_PEER)):
                fields["tls_host"] = host or default_host
        elif port:
            fields |= {"port": port, "tls_required": "true"}
            self.origins["port"] = self.entries["secureclientport"].origin
            if host:
                fields["host"] = host
        self._copy("sslkeystorelocation", fields, "tls_certificate_file")
        self._copy("ssltruststorelocation", fields, "tls_ca_file")
        fields["tls_client_auth"] = self._text("sslclientauth").lower() or "need"
        self.origins.setdefault("tls_ca_file", "ssl.trustStore.location")
        for name, field in _CLIENT_FIELDS.items():
            if name in self.entries:
                self.origins[field] = self.entries[name].origin
        self._require_value("sslauthprovider", "x509", "zkserver supports no other TLS provider")
        checks_hosts = self._switch("sslhostnameverification", default=True)
        if checks_hosts and self._switch("sslclienthostnameverification"):
            reason = "zkserver cannot compare a client's host with its certificate"
            self._require_value("sslclienthostnameverification", "false", reason)
        self.secrets["tls_options"] = self._options("ssl")
        self.secrets["store_passwords"] = self._passwords("ssl")

    def _passwords(self, prefix: str) -> tuple[str, ...]:
        """Return the passwords of the keystore and the truststore. A file has priority."""
        found = []
        for store in (f"{prefix}keystore", f"{prefix}truststore"):
            if kind := self.entries.get(f"{store}type"):
                rule = "this store type is not supported: convert the store to PKCS12, JKS or PEM"
                require(kind.value.upper() != "BCFKS", kind.origin, kind.value, rule)
            if path := self.entries.get(f"{store}passwordpath"):
                found.append(read_secret(path.origin, path.value))
            else:
                found.append(self._text(f"{store}password"))
        return tuple(found)

    def _options(self, prefix: str) -> TlsOptions:
        versions = tuple(VERSIONS)
        protocol = self.entries.get(f"{prefix}protocol")
        if enabled := self.entries.get(f"{prefix}enabledprotocols"):
            versions = enabled_versions(enabled.origin, enabled.value)
        elif protocol and protocol.value.upper() not in ("TLS", "TLSV1.3"):
            versions = enabled_versions(protocol.origin, protocol.value)
        if suites := self.entries.get(f"{prefix}ciphersuites"):
            return _with_suites(versions, suites)
        return TlsOptions(versions)

    def _text(self, name: str) -> str:
        return self.entries[name].value if name in self.entries else ""

    def _switch(self, name: str, *, default: bool = False) -> bool:
        return is_on(self.entries[name]) if name in self.entries else default

    def _copy(self, name: str, fields: dict[str, str], field: str) -> None:
        if entry := self.entries.get(name):
            fields[field] = entry.value
            self.origins[field] = entry.origin

    def _require_value(self, name: str, only: str, reason: str) -> None:
        if entry := self.entries.get(name):
            rule = f"must be {only}: {reason}"
            require(entry.value.lower() == only, entry.origin, entry.value, rule)


def _with_suites(versions: tuple[str, ...], suites: Given) -> TlsOptions:
    """As in Java, a version of TLS is off if the list has no suite for it."""
    listed = re.findall(r"[^,\s]+", suites.value)
    ciphers = [_TLS_12_SUITES[each] for each in listed if each in _TLS_12_SUITES]
    usable = []
    if ciphers and "TLSv1.2" in versions:
        usable.append("TLSv1.2")
    if _TLS_13_SUITES.intersection(listed) and "TLSv1.3" in versions:
        missing = sorted(_TLS_13_SUITES.difference(listed))
        rule = (
            f"must include {', '.join(missing)}: zkserver cannot restrict the TLS 1.3 cipher suites"
        )
        require(not missing, suites.origin, suites.value, rule)
        usable.append("TLSv1.3")
    rule = (
        f"the list contains no cipher suite that zkserver supports for {' or '.join(versions)}; "
        "TLSv1.2 needs ECDHE"
    )
    require(bool(usable), suites.origin, suites.value, rule)
    return TlsOptions(tuple(usable), ":".join(ciphers))
