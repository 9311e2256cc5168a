"""Reads addresses and credentials from the settings file of a Java or librdkafka client.

Errors never show a line of the file, because it may contain a password.
"""

import os
import re
import ssl
from collections.abc import Mapping
from typing import Any, Final

from duolog_protocol.errors import ConfigError
from duolog_runtime.security.tls_context import (
    StoreSecrets,
    TlsFiles,
    dialling_tls_context,
    enabled_versions,
)
from duolog_runtime.settings.jaas import parse_module
from duolog_runtime.settings.properties import read_java_properties
from duolog_runtime.settings.text_files import read_small_text

_LITERAL: Final = (
    "sasl.username",
    "sasl.password",
    "ssl.ca.location",
    "ssl.certificate.location",
    "ssl.key.location",
)
"""Settings of librdkafka, whose files have no escapes and no continued lines."""
_SYNONYMS: Final = {
    "metadata.broker.list": "bootstrap.servers",
    "sasl.mechanisms": "sasl.mechanism",
    "ssl.truststore.location": "ssl.ca.location",
    "ssl.truststore.certificates": "ssl.ca.pem",
    "ssl.keystore.location": "ssl.certificate.location",
    "ssl.keystore.certificate.chain": "ssl.certificate.pem",
    "ssl.keystore.key": "ssl.key.pem",
}
_ARGUMENTS: Final = {
    "bootstrap.servers": "bootstrap_servers",
    "security.protocol": "security_protocol",
    "sasl.mechanism": "sasl_mechanism",
    "sasl.username": "sasl_plain_username",
    "sasl.password": "sasl_plain_password",
}
_CERTIFICATES: Final = (
    "ssl.ca.location",
    "ssl.ca.pem",
    "ssl.certificate.location",
    "ssl.certificate.pem",
)
TOKEN_URL: Final = "sasl.oauthbearer.token.endpoint.url"


def read_client_config(path: str | os.PathLike[str]) -> dict[str, Any]:
    """Return the addresses and security settings of a properties file as arguments of a client.

        async with Producer(**read_client_config("client.properties")) as producer:

    The file can have Java's names or librdkafka's. Other settings are ignored. Raises ConfigError.
    """
    settings = read_properties(os.fspath(path))
    arguments = arguments_of(settings)

    # The client refuses certificates without TLS, instead of connecting in the clear.
    if "ssl_context" not in arguments and any(map(settings.get, _CERTIFICATES)):
        arguments["ssl_context"] = tls_context_of(settings)
    return arguments


def read_properties(path: str) -> dict[str, str]:
    """Return the settings of a file under librdkafka's names. Raises ConfigError."""
    given = read_java_properties("command_config", path, _LITERAL)
    found = {_SYNONYMS.get(name, name): value for name, value in given.items()}
    if text := found.pop("sasl.jaas.config", ""):
        options = parse_module("sasl.jaas.config", text).options
        found |= {
            f"sasl.{name}": options[name] for name in options.keys() & {"username", "password"}
        }
    return found


def arguments_of(settings: Mapping[str, str]) -> dict[str, Any]:
    """Convert librdkafka's settings to arguments of duolog and aiokafka. Raises ConfigError."""
    found: dict[str, Any] = {
        argument: settings[name] for name, argument in _ARGUMENTS.items() if name in settings
    }
    for name in found.keys() & {"security_protocol", "sasl_mechanism"}:
        found[name] = found[name].upper()
    if found.get("security_protocol", "").endswith("SSL"):
        found["ssl_context"] = tls_context_of(settings)
    if found.get("sasl_mechanism") == "OAUTHBEARER":
        url = settings.get(TOKEN_URL, "")
        if not url.startswith("file:"):
            raise ConfigError(TOKEN_URL, url, "must be file:PATH, a file with a current token")
        found["sasl_oauth_token_provider"] = _TokenFile(re.sub("^file:(//)?", "", url))
    return found


def tls_context_of(settings: Mapping[str, str]) -> ssl.SSLContext:
    """Create the TLS context for librdkafka's settings. Raises ConfigError."""
    files = TlsFiles(
        settings.get("ssl.certificate.location", ""),
        settings.get("ssl.key.location", ""),
        ca_file=settings.get("ssl.ca.location", ""),
        prefix="",
        secrets=StoreSecrets(
            keystore_password=settings.get("ssl.keystore.password", ""),
            key_password=settings.get("ssl.key.password", ""),
            truststore_password=settings.get("ssl.truststore.password", ""),
            keystore_key=settings.get("ssl.key.pem", ""),
            keystore_certificate_chain=settings.get("ssl.certificate.pem", ""),
            truststore_certificates=settings.get("ssl.ca.pem", ""),
        ),
        versions=enabled_versions(
            "ssl.enabled.protocols", settings.get("ssl.enabled.protocols", "")
        ),
        checks_mode=False,
    )
    identification = settings.get("ssl.endpoint.identification.algorithm", "https")
    return dialling_tls_context(files, check_hostname=identification.lower() not in ("", "none"))


class _TokenFile:
    """A file that another program keeps supplied with a valid token."""

    def __init__(self, path: str) -> None:
        self._path = path
        self.token()

    def token(self) -> str:
        return read_small_text(TOKEN_URL, self._path).strip()
