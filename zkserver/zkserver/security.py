"""Reads the certificates and users named in the settings, once at the start.

Secrets are never logged. Errors name the file and the line, but not the content.
"""

from random import Random

from duolog_runtime.clocks import Clock
from duolog_runtime.logs import Logger
from duolog_runtime.security.tls_context import PeerTls, ServerTls, StoreSecrets, TlsFiles
from duolog_runtime.security.users_file import read_users

from .access.auth import AuthProviders, AuthSettings
from .access.sasl_digest import SaslUsers
from .config import ServerConfig


def load_auth(config: ServerConfig, rng: Random) -> AuthProviders:
    """Create the authentication providers. Raises ConfigError."""
    settings = AuthSettings(
        super_digests=config.super_digests,
        super_x509=config.super_x509,
        super_sasl=config.super_sasl,
        x509=config.tls_client_auth != "none",
        enforced_schemes=frozenset(config.enforce_auth_schemes),
        allow_failed_sasl=config.allow_failed_sasl,
        skip_acl=config.skip_acl,
    )
    users = (
        read_users(config.sasl_users_file) if config.sasl_users_file else dict(config.jaas_users)
    )
    return AuthProviders(settings, SaslUsers(users, rng) if users else None)


def load_tls(config: ServerConfig, server_id: int, clock: Clock, log: Logger) -> ServerTls | None:
    """Load the certificates for clients. Returns None if there are none. Raises ConfigError."""
    if not config.tls_certificate_file:
        return None
    files = TlsFiles(
        config.tls_certificate_file,
        config.tls_key_file,
        config.tls_key_password_file,
        config.tls_ca_file,
        config.tls_client_auth,
        secrets=StoreSecrets(config.store_passwords[0], "", config.store_passwords[1]),
        versions=config.tls_options.versions,
        checks_mode=not config.store_passwords[0],
        ciphers=config.tls_options.ciphers,
    )
    hosts = [config.host, config.tls_host or config.host]
    for member in config.members:
        if member.server_id == server_id and member.client_port:
            hosts.append(member.client_address[0])
    return ServerTls(files, clock, log, hosts=hosts)


def load_peer_tls(
    config: ServerConfig, clock: Clock, log: Logger, *, server_id: int = 0
) -> PeerTls | None:
    """Load the certificates for connections between servers. Returns None if there are none. Raises
    ConfigError.

    A server uses its certificate as a server and as a client. If the certificate has extended key
    usages, both must be allowed.
    """
    if not config.peer_tls_certificate_file:
        return None
    key_password, trust_password = config.peer_store_passwords
    files = TlsFiles(
        config.peer_tls_certificate_file,
        config.peer_tls_key_file,
        ca_file=config.peer_tls_ca_file,
        client_auth="need",
        prefix="peer_tls_",
        secrets=StoreSecrets(key_password, "", trust_password),
        versions=config.peer_tls_options.versions,
        checks_mode=not key_password,
        ciphers=config.peer_tls_options.ciphers,
    )
    if config.peer_tls_host_check == "none":
        return PeerTls(files, clock, log)
    hosts = [each.host for each in config.members if each.server_id == server_id]
    return PeerTls(files, clock, log, hosts)
