"""Reads the files that the security settings name. Errors never contain their content."""

from __future__ import annotations

from typing import Final

from duolog_protocol.errors import ConfigError
from duolog_runtime.tls_context import TlsFiles
from duolog_runtime.users_file import read_users

from .security_config import ListenerSecurity

__all__ = ["read_users", "tls_files"]

_JAVA_KEYSTORES: Final = (b"\xfe\xed\xfe\xed", b"\xce\xce\xce\xce")
_PKCS12_VERSION: Final = b"\x02\x01\x03"


def tls_files(listener: ListenerSecurity) -> TlsFiles:
    """Return the files of a listener. Raises ConfigError for a file in one of Java's formats."""
    _refuse_java_format("ssl_keystore_location", listener.ssl_keystore_location, "-nodes")
    _refuse_java_format("ssl_truststore_location", listener.ssl_truststore_location, "-nokeys")
    mode = listener.ssl_client_auth
    return TlsFiles(
        listener.ssl_keystore_location,
        listener.ssl_key_location,
        listener.ssl_key_password_file,
        listener.ssl_truststore_location,
        "need" if mode == "required" else "want" if mode == "requested" else "none",
        prefix="ssl_",
    )


def _refuse_java_format(setting: str, path: str, option: str) -> None:
    from shlex import quote

    try:
        with open(path, "rb") as file:
            start = file.read(8)
    except OSError:
        return  # loading the file reports the error
    source, kind, first = quote(path), "PKCS#12", ""
    if start.startswith(_JAVA_KEYSTORES):
        source, kind = quote(f"{path}.p12"), "JKS"
        first = f"keytool -importkeystore -srckeystore {quote(path)} -destkeystore {source} "
        first += "-deststoretype PKCS12 && "
    elif not (start.startswith(b"\x30") and _PKCS12_VERSION in start):
        return
    command = f"{first}openssl pkcs12 -in {source} {option} -out {quote(f'{path}.pem')}"
    raise ConfigError(setting, path, f"is a {kind} file; convert it to PEM: {command}")
