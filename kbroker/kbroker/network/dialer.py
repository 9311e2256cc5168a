"""Opens every connection of this broker to another broker, with TLS and login as configured."""

from collections.abc import Callable
from functools import lru_cache, partial
from ssl import SSLContext
from typing import TYPE_CHECKING, Final

from duolog_protocol.apis import API_VERSIONS, ApiVersionsRequest
from duolog_protocol.broker.broker_messages import MAX_FRAME_BYTES, MAX_RESPONSE_BYTES
from duolog_protocol.broker.catalog import ALL_APIS
from duolog_protocol.connection import Push
from duolog_protocol.errors import (
    ConfigError,
    ConnectionLostError,
    RemoteProtocolError,
    broker_error,
)
from duolog_protocol.tuples import NamedTuple
from duolog_runtime.clocks import Clock
from duolog_runtime.logs import Logger
from duolog_runtime.net.connection import ClientLink, connect
from duolog_runtime.security.broker_login import log_in, tls_failure

from ..metadata.metadata_image import BrokerInfo
from ..settings.broker_config import BrokerConfig, listener_security

if TYPE_CHECKING:
    from duolog_runtime.security.certificate_rules import Usage
    from duolog_runtime.security.sasl_client import Mechanism
    from duolog_runtime.security.tls_context import FollowedFiles, TlsFiles

HELLO: Final = ApiVersionsRequest("kbroker", "")


def hello_to(broker_id: int) -> ApiVersionsRequest:
    """Return a request that only the broker with this id answers, as in KIP-1242."""
    return HELLO._replace(client_software_version=f"to-{broker_id}")


def is_misdirected(request: ApiVersionsRequest, broker_id: int) -> bool:
    """Return whether a request is the result of `hello_to` for another broker."""
    name, version = request[:2]
    is_addressed = name == HELLO.client_software_name and version.startswith("to-")
    return is_addressed and version != hello_to(broker_id).client_software_version


class Dialer(NamedTuple):
    """The listener and the credentials with which this broker connects to the others."""

    listener_name: str = ""
    tls: Callable[[], SSLContext] | None = None
    """Returns the context with the current certificates."""
    login: Callable[[], Mechanism] | None = None
    """Returns the SASL mechanism with the current password."""

    def address_of(self, broker: BrokerInfo) -> tuple[str, int]:
        """Return the address of the listener with this broker's name for it, as Kafka does.

        The brokers can therefore move to another listener one at a time.
        """
        for each in broker.listeners:
            if each.name == self.listener_name:
                return each.host, each.port
        return broker.host, broker.port

    async def open(
        self,
        broker: BrokerInfo,
        on_closed: Callable[[BaseException | None], None] = lambda _reason: None,
        scratch: memoryview | None = None,
    ) -> ClientLink:
        """Return an authenticated connection. The caller sets a time limit. Raises Error."""
        if broker.is_silent:  # in a copy of a cluster, its address is that of the original
            raise ConnectionLostError(
                f"not connecting to broker {broker.broker_id}, because its registration in "
                "zkserver has not been confirmed and may be stale"
            )
        host, port = self.address_of(broker)
        link: ClientLink | None = None

        def on_push(_push: Push) -> None:
            if link is not None:
                link.abort(RemoteProtocolError("received an unexpected event from another broker"))

        try:
            link = await connect(
                host,
                port,
                max_frame_bytes=MAX_FRAME_BYTES,
                on_push=on_push,
                on_closed=on_closed,
                scratch=scratch,
                ssl_context=self.tls() if self.tls else None,
            )
            versions = await link.call(API_VERSIONS, HELLO, broker_error, 0)
            link.endpoint.learn_versions(versions.message, ALL_APIS)
            link.endpoint.raise_limit(MAX_RESPONSE_BYTES)
            if self.login is not None:
                await log_in(link, self.login())
        except BaseException as error:
            cause = error.__cause__
            if link is not None:
                link.abort()
                cause = link.close_reason
            refusal = tls_failure(f"{host}:{port}", cause)
            if refusal is not None and isinstance(error, ConnectionLostError):
                raise refusal from error
            raise
        return link


PLAIN_DIALER: Final = Dialer()


def dialer_of(config: BrokerConfig, clock: Clock, log: Logger) -> Dialer:
    """Return the dialer for the inter-broker listener. Raises ConfigError."""
    name = config.inter_broker_listener()
    listener, tls = listener_security(config)[name], None
    if listener.has_tls:
        from ..security.files import certificate_usages, tls_files

        checks_host = bool(listener.ssl_endpoint_identification_algorithm)
        files = tls_files(config.kafka_secrets, listener)._replace(is_between_servers=True)
        usages = certificate_usages(files, is_inter_broker=True)
        tls = followed_tls(files, checks_host, clock, log, usages).current
    return Dialer(name, tls, _login_of(config) if listener.mechanisms else None)


def followed_tls(
    files: TlsFiles, checks_host: bool, clock: Clock, log: Logger, usages: tuple[Usage, ...]
) -> FollowedFiles[SSLContext]:
    """Return the source of a client's context, which follows new files. Raises ConfigError."""
    from duolog_runtime.security.tls_context import FollowedFiles, dialling_tls_context

    load = partial(dialling_tls_context, check_hostname=checks_host)
    return FollowedFiles(files, clock, log, load, usages)


def _login_of(config: BrokerConfig) -> Callable[[], Mechanism]:
    from duolog_runtime.security.sasl_client import password_mechanism
    from duolog_runtime.security.users_file import read_users

    user, mechanism_of = config.sasl_inter_broker_user, lru_cache(1)(password_mechanism)
    password = ""
    if config.kafka_secrets and (jaas := config.kafka_secrets.login):
        return partial(mechanism_of, config.sasl_mechanism_inter_broker_protocol, *jaas)

    def login() -> Mechanism:
        nonlocal password
        try:
            password = read_users(config.sasl_users_file).get(user, "") if user else ""
        except ConfigError:
            if not password:  # otherwise keep the last valid content, as the listeners do
                raise
        if not password:
            rule = (
                "must be a user listed in sasl_users_file, because the other brokers require "
                "authentication"
            )
            raise ConfigError("sasl_inter_broker_user", user, rule)
        return mechanism_of(config.sasl_mechanism_inter_broker_protocol, user, password)

    if user:  # a single broker needs none
        login()
    return login
