"""Decides as whom a command logs in, if flags and stored settings both describe a login.

An *identity* is a user, a token, a digest or a client certificate. If the flags name an identity,
the stored identities do not count. Only a stored certificate stays beside a login of another kind,
because a server can refuse a connection without it.
Settings have librdkafka's names. All functions raise ConfigError.
"""

import os
from collections.abc import Mapping, Sequence
from typing import Any, Final, NamedTuple

from duolog_runtime.settings.problems import UsageError

PASSWORD_VARIABLE: Final = "DUOLOG_PASSWORD"
_USER: Final = "sasl.username"
_PASSWORD: Final = "sasl.password"
_MECHANISM: Final = "sasl.mechanism"
_PROTOCOL: Final = "security.protocol"
_PASSWORD_FILE: Final = "sasl.password.file"
_TOKEN_FILE: Final = "sasl.token.file"
_DIGEST_FILE: Final = "digest.file"
FILES: Final = {x.replace(".", "_"): x for x in (_PASSWORD_FILE, _TOKEN_FILE, _DIGEST_FILE)}
"""The options that name a file with a secret, and their names as settings."""
_OF_CERTIFICATE: Final = ("ssl.certificate.", "ssl.key.location", "ssl.key.pem")


class Source(NamedTuple):
    """The flags of a command, or the settings that its variables or its profile store."""

    file: Mapping[str, str]
    options: Mapping[str, str]
    """These override the file."""


def client_arguments(
    flags: Source, stored: Source, *, reads_variable: bool = True
) -> dict[str, Any]:
    """Return the credentials for a client of the brokers."""
    from duolog.client_config import arguments_of

    return _used(arguments_of(broker_settings(flags, stored, reads_variable=reads_variable)))


def server_arguments(flags: Source, stored: Source) -> dict[str, Any]:
    """Like `client_arguments`, for a server whose users bring their own credentials."""
    from duolog.client_config import arguments_of

    settings = broker_settings(flags, stored)
    mechanism = settings.pop(_MECHANISM).upper()  # OAUTHBEARER then needs no file
    return _used(arguments_of(settings) | {"sasl_mechanism": mechanism})


def _used(arguments: dict[str, Any]) -> dict[str, Any]:
    """Drop the login that the chosen protocol or mechanism overrides, which a client refuses."""
    if not arguments.get("security_protocol", "").startswith("SASL"):
        unused = "sasl_"
    elif arguments["sasl_mechanism"] == "OAUTHBEARER":
        unused = "sasl_plain_"
    else:
        return arguments
    return {name: value for name, value in arguments.items() if not name.startswith(unused)}


def broker_settings(
    flags: Source, stored: Source, *, reads_variable: bool = True
) -> dict[str, str]:
    """Return the settings of the connections to the brokers, with the password."""
    from duolog.client_config import TOKEN_URL
    from duolog_runtime.settings.text_files import read_secret

    settings = _merged(flags, stored)
    if path := settings.pop(_PASSWORD_FILE, ""):
        settings[_PASSWORD] = read_secret("sasl_password_file", path)
    elif reads_variable and PASSWORD_VARIABLE in os.environ:
        settings.setdefault(_PASSWORD, os.environ[PASSWORD_VARIABLE])
    if path := settings.pop(_TOKEN_FILE, ""):
        settings |= {_MECHANISM: "OAUTHBEARER", TOKEN_URL: f"file:{path}"}
    elif _USER in settings and not settings.get(_PASSWORD):
        remedy = f"use --sasl-password-file or ${PASSWORD_VARIABLE}"
        if not reads_variable:
            remedy = "give its profile a --sasl-password-file"
        rule = f"user {settings[_USER]!r} needs a password: {remedy}"
        raise UsageError("sasl_plain_username", settings[_USER], rule)
    if settings.keys() & {_USER, _MECHANISM}:
        settings.setdefault(_PROTOCOL, "SASL_SSL")
    elif any(name.startswith("ssl.") for name in settings):
        settings.setdefault(_PROTOCOL, "SSL")
    return {_MECHANISM: "SCRAM-SHA-512", **settings}


def _merged(flags: Source, stored: Source) -> dict[str, str]:
    """Merge both sources. Refuses a login with another identity than the named one."""
    options = {name: value for name, value in flags.options.items() if value or name != _USER}
    given, kept = _overridden(flags.file, options), _overridden(*stored)
    if _has_certificate(given) and not _has_sasl_login(given):
        kept = _without(kept, "sasl.")
    merged = _overridden(kept, given)
    if flags.options.get(_USER) == "" and _has_sasl_login(merged) and not _has_token(options):
        raise UsageError(
            "--sasl-plain-username",
            "",
            "--sasl-plain-username is empty: specify a user, or omit the flag",
        )
    if _USER in options and _has_token(merged):
        rule = "--sasl-plain-username cannot be combined with a token: use one or the other"
        raise UsageError("--sasl-plain-username", options[_USER], rule)
    if _USER in merged and _TOKEN_FILE in merged:
        rule = (
            f"user {merged[_USER]!r} conflicts with the profile's token: set one of them to '' "
            "(see `duolog help profile set`)"
        )
        raise UsageError("--sasl-plain-username", merged[_USER], rule)
    if _has_sasl_login(merged) and not merged.get(_PROTOCOL, "SASL").upper().startswith("SASL"):
        # Settings can turn off their own login, unless a stored certificate then takes its place.
        layers = (options, flags.file, stored.options, stored.file)
        first = next(each for each in layers if _PROTOCOL in each or _has_sasl_login(each))
        has_stored_certificate = _has_certificate(kept) and not _has_certificate(given)
        if _PROTOCOL not in first or (_has_sasl_login(given) and has_stored_certificate):
            rule = (
                f"security protocol {merged[_PROTOCOL]} would ignore the given user or token: use "
                "--security-protocol SASL_SSL"
            )
            raise UsageError(_PROTOCOL, merged[_PROTOCOL], rule)
    return merged


def _overridden(lower: Mapping[str, str], upper: Mapping[str, str]) -> dict[str, str]:
    """Merge two sets of settings, without the parts of a login that `upper` replaces."""
    has_password = bool(upper.keys() & {_PASSWORD, _PASSWORD_FILE})
    if _has_token(upper):
        lower = _without(lower, _USER, _PASSWORD, _MECHANISM)
        if any(name.startswith("sasl.oauthbearer.token") for name in upper):
            lower = _without(lower, _TOKEN_FILE)
    elif _has_token(lower) and (has_password or upper.keys() & {_USER, _MECHANISM}):
        lower = _without(lower, "sasl.") | {_MECHANISM: "SCRAM-SHA-512"}
    elif has_password or upper.get(_USER) not in (None, lower.get(_USER)):
        lower = _without(lower, _PASSWORD)
    if _has_certificate(upper):
        lower = _without(lower, *_OF_CERTIFICATE)
    return {**lower, **upper}


def _has_token(settings: Mapping[str, str]) -> bool:
    return _TOKEN_FILE in settings or settings.get(_MECHANISM, "").upper() == "OAUTHBEARER"


def _has_sasl_login(settings: Mapping[str, str]) -> bool:
    return _USER in settings or _has_token(settings)


def _has_certificate(settings: Mapping[str, str]) -> bool:
    return any(name.startswith("ssl.certificate.") for name in settings)


def _without(settings: Mapping[str, str], *prefixes: str) -> dict[str, str]:
    return {name: value for name, value in settings.items() if not name.startswith(prefixes)}


def zk_arguments(
    flags: Source, stored: Source, auth: Sequence[tuple[str, str]] = ()
) -> dict[str, Any]:
    """Return the credentials for `ZkClient`. `auth` has further identities of the flags."""
    from duolog.client_config import tls_context_of
    from duolog_runtime.settings.text_files import read_secret

    given, merged = _zk_settings(flags), _zk_settings(stored)
    if _has_certificate(given):
        merged = _without(merged, _DIGEST_FILE, *_OF_CERTIFICATE)
    elif auth:
        merged = _without(merged, _DIGEST_FILE)
    merged |= given
    if path := merged.get(_DIGEST_FILE):
        auth = [*auth, ("digest", read_secret("digest_file", path))]
    enabled = {**stored.file, **flags.file}.get("zookeeper.ssl.client.enable", "")
    if enabled.lower() == "true" or any(name.startswith("ssl.") for name in flags.options):
        return {"auth_data": list(auth), "ssl_context": tls_context_of(merged)}
    return {"auth_data": list(auth)}


def _zk_settings(source: Source) -> dict[str, str]:
    names = {
        "ssl.ca.location": "zookeeper.ssl.truststore.location",
        "ssl.certificate.location": "zookeeper.ssl.keystore.location",
        "ssl.truststore.password": "zookeeper.ssl.truststore.password",
        "ssl.keystore.password": "zookeeper.ssl.keystore.password",
    }
    settings = {ours: source.file[name] for ours, name in names.items() if source.file.get(name)}
    return {**settings, **source.options}
