"""The security state that all connections share: listeners, ACLs, quotas, logins in progress.

The security state of a single connection is not here, but in the module `authorizer`, which checks
the login, ACLs and quotas for each request. If a broker has neither security settings nor quotas,
its connections skip these checks, and it does not import the modules that implement them.
"""

import asyncio
import os
from collections import Counter, defaultdict
from collections.abc import Callable, Iterable, Sequence
from dataclasses import replace
from functools import partial
from typing import TYPE_CHECKING, Final

from duolog_protocol.errors import ConfigError, RemoteProtocolError
from duolog_protocol.remedies import ManualPage
from duolog_runtime.clocks import Clock, RealClock
from duolog_runtime.logs import Logger
from duolog_runtime.net.connection import ServerLink

from ..metadata.metadata_image import BrokerInfo
from ..security.pure.acls import Acls
from ..security.pure.check import Topics
from ..security.pure.quotas import Quotas
from ..security.pure.rules import Rules
from ..security.pure.users import Users
from ..security.settings import ListenerSecurity, split
from ..settings.broker_config import BrokerConfig, listener_security, unsigned_token_rules
from .addresses import possible_hosts
from .limited_log import LimitedLog
from .password_logins import Account, PasswordLogins

if TYPE_CHECKING:
    from ssl import SSLContext

    from duolog_runtime.security.tls_context import FollowedFiles

    from ..security.pure.sasl import Mechanisms
    from .tls_listener import TlsListener

_BROKER_LOGIN_GUIDE: Final = ManualPage(
    "operate/kbroker-security.md#broker-authentication",
    risk="if you add User:ANONYMOUS to super.users instead, anybody who reaches a port without a "
    "login can read all records and change the ACLs",
)


class SecurityState:
    """The access control of one broker."""

    def __init__(
        self,
        config: BrokerConfig,
        topics: Topics,
        clock: Clock,
        log: Logger,
        *,
        brokers: Callable[[], Iterable[BrokerInfo]] = tuple,
    ) -> None:
        """Read the files of the security settings. Raises ConfigError."""
        self.config = config
        self.topics = topics
        self.clock = clock
        self.loop = asyncio.get_running_loop()
        self.log = LimitedLog(self.loop, log)
        self.listeners = listener_security(config)
        broker_user = config.sasl_inter_broker_user
        acls = Acls(allows_if_none=config.allow_everyone_if_no_acl_found)
        self.rules = Rules(
            acls if config.authorizer_class_name else None,
            [*split(config.super_users, ";"), *([f"User:{broker_user}"] if broker_user else [])],
            Users(broker_user, config.kafka_secrets.scram_users() if config.kafka_secrets else ()),
            Quotas(config.quota_window_size_seconds, config.controller_quota_window_num),
        )
        self.is_loaded = False
        """Whether the rules are read from zkserver. Until then, each authorizer waits."""
        self.tls: dict[ListenerSecurity, TlsListener] = {}
        for listener in self.listeners.values():
            if listener.has_tls:
                from ..security.files import certificate_usages, tls_files
                from .tls_listener import TlsListener

                files = tls_files(config.kafka_secrets, listener)
                is_inter_broker = listener.name == config.inter_broker_listener()
                files = files._replace(is_between_servers=is_inter_broker)
                usages = certificate_usages(files, is_inter_broker=is_inter_broker)
                hosts = possible_hosts(config, listener.name)
                self.tls[listener] = TlsListener(listener, files, clock, log, usages, hosts)
        self.certificates: list[FollowedFiles[SSLContext]] = [x.files for x in self.tls.values()]
        """The files of all certificates of this broker, for its health checks."""
        self.mechanisms = self._new_mechanisms(log)
        """By the name of the listener."""
        self._log = log
        self._brokers_listener = self.listeners[config.inter_broker_listener()]
        self.brokers = brokers
        """Returns the registered brokers."""
        self.slow_steps: defaultdict[str, asyncio.Lock] = defaultdict(asyncio.Lock)
        """Limits the logins of each mechanism to one thread."""
        self.counts: Counter[str] = Counter()
        """Logins, denials and throttled requests, for the metrics."""
        self.password_logins = PasswordLogins(self.loop, self._has_account)
        self.unfinished_count = 0
        self._unfinished: dict[str, dict[ServerLink, asyncio.TimerHandle]] = {}
        """Connections that are not logged in, by address, oldest first, with their timeouts."""

    def host_of(self, listener: str, hosts: Sequence[str]) -> str:
        """Return the first of the hosts that a listener's certificate covers, or else the first."""
        tls = self.tls.get(self.listeners[listener])
        covered = [host for host in hosts if tls is not None and tls.files.covers(host)]
        return (covered or hosts)[0]

    def _new_mechanisms(self, log: Logger) -> dict[str, Mechanisms]:
        listeners = [each for each in self.listeners.values() if each.mechanisms]
        if not listeners:
            return {}
        from ..security.files import UsersFile
        from ..security.pure.sasl import Mechanisms

        found, file = {}, UsersFile(self.config.sasl_users_file, self.rules.users, log)
        secrets = self.config.kafka_secrets
        for listener in listeners:
            verify = verify_iam = None
            if secrets and secrets.iam:
                from ..security.pure.iam import IamVerifier

                iam = IamVerifier(secrets.iam, self.clock.wall_ms)
                verify, verify_iam = iam.verify_url, iam.verify_json
            elif rules := unsigned_token_rules(self.config, listener):
                from ..security.unsigned_tokens import check_unsigned

                verify = partial(check_unsigned, rules, RealClock().wall_ms)
                advice = "anybody can log in as any user: set sasl.oauthbearer.jwks.endpoint.url"
                log.warning("unsigned_tokens_accepted", listener=listener.name, advice=advice)
            elif "OAUTHBEARER" in listener.mechanisms:
                try:
                    from ..security.oauth import TokenVerifier
                except ImportError:
                    rule = 'requires PyJWT 2.16 or newer: pip install -U "pyjwt[crypto]"'
                    raise ConfigError("sasl_enabled_mechanisms", "OAUTHBEARER", rule) from None
                own = {key: text for key, text in listener._asdict().items() if "oauth" in key}
                verify = TokenVerifier(replace(self.config, **own), self.clock).verify
            passwords = self._jaas_passwords(listener)
            found[listener.name] = Mechanisms(
                file.current, os.urandom, verify, passwords, verify_iam
            )
        return found

    def _jaas_passwords(self, listener: ListenerSecurity) -> dict[str, dict[str, str]]:
        secrets = self.config.kafka_secrets
        pairs = secrets.passwords.items() if secrets else ()
        return {mechanism: users for (name, mechanism), users in pairs if name == listener.name}

    def _has_account(self, account: Account) -> bool:
        """The brokers' own login always counts, so that a mistake cannot stop the replication."""
        name, user = account
        listener = self.listeners[name]
        is_own = listener == self._brokers_listener and self.lets_replicate(listener, user)
        return is_own or self.mechanisms[name].has_user(user)

    def lets_replicate(self, listener: ListenerSecurity, user: str) -> bool:
        """Return whether a client that is no super user can act as a broker without ACLs."""
        secrets = self.config.kafka_secrets
        if listener.mechanisms:
            return bool(secrets and secrets.login and secrets.login[0] == user)
        # Each broker can have its own certificate, and without super.users, all are accepted.
        is_unknown = listener == self._brokers_listener and not self.config.super_users
        return is_unknown or not listener.authenticates

    def is_broker(self, listener: ListenerSecurity, user: str) -> bool:
        """Return whether a registered broker has this user at the brokers' listener."""
        return listener == self._brokers_listener and any(x.user == user for x in self.brokers())

    def own_user(self) -> str | None:
        """Return the user that the other brokers see, if they need it to recognize this broker."""
        listener, secrets = self._brokers_listener, self.config.kafka_secrets
        if self.rules.acls is not None or not listener.authenticates:
            return None
        if listener.mechanisms:
            login = secrets.login[0] if secrets and secrets.login else None
            return login or self.config.sasl_inter_broker_user or None
        return self.tls[listener].own_user() if self.config.super_users else None

    def on_loaded(self) -> None:
        """Note that the rules are read. The first call warns of states that lock everybody out."""
        if self.is_loaded:
            return
        self.is_loaded = True
        config, users, secrets = self.config, self.rules.users, self.config.kafka_secrets
        for each in self.listeners.values():
            has_plain = "PLAIN" in each.mechanisms and self._jaas_passwords(each).get("PLAIN")
            has_initial = any(
                mechanism in each.mechanisms and mechanism in users.iterations_of(user)
                for user, mechanism in users.initial
            )
            has_users = users.passwords or users.stored or has_plain or has_initial
            if each.mechanisms and not has_users and "OAUTHBEARER" not in each.mechanisms:
                advice = (
                    "set sasl.users.file, or add users on another listener (`duolog help user`)"
                )
                self._log.warning("listener_without_users", listener=each.name, advice=advice)
        listener, login = self._brokers_listener, secrets.login if secrets else None
        if self.rules.acls is None and listener.authenticates and self.lets_replicate(listener, ""):
            advice = "put the principals of all brokers' certificates into super.users"
            self._log.warning("clients_can_act_as_brokers", listener=listener.name, advice=advice)
        if config.sasl_inter_broker_user and listener.mechanisms:
            return
        advice, principal = "", f"User:{login[0] if login else 'ANONYMOUS'}"
        has_certificate = not listener.mechanisms and listener.ssl_client_auth != "none"
        if listener.mechanisms and not login:
            advice = "set username and password in JAAS, or sasl.inter.broker.user"
            if config.sasl_mechanism_inter_broker_protocol not in listener.mechanisms:
                advice = f"set sasl.mechanism.inter.broker.protocol to an enabled one; {advice}"
        elif self.rules.acls is not None and not config.allow_everyone_if_no_acl_found:
            if has_certificate and not self.rules.super_users:
                advice = "add the principals of the brokers' certificates to super.users"
            elif not has_certificate and principal not in self.rules.super_users:
                advice = f"add {principal} to super.users, unless an ACL gives it ClusterAction"
                if not login:
                    advice = f"give the brokers a login: see {_BROKER_LOGIN_GUIDE}"
        if advice:
            self._log.warning(
                "brokers_may_refuse_each_other", listener=listener.name, advice=advice
            )

    def needs_authorizer(self, listener: ListenerSecurity) -> bool:
        """Return whether the connections of a listener need an authorizer."""
        rules = self.rules
        return listener.protocol != "PLAINTEXT" or bool(rules.acls or rules.quotas.by_entity)

    def begin_login(self, address: str, link: ServerLink) -> None:
        """Limit the time until `end_login`, and the number of connections that wait for it."""
        limit = self.config.max_unauthenticated_connections
        if self.unfinished_count >= limit:
            busiest = max(self._unfinished, key=lambda each: len(self._unfinished[each]))
            reason = (
                f"more than max_unauthenticated_connections={limit} connections are waiting to "
                "authenticate"
            )
            self._drop(busiest, next(iter(self._unfinished[busiest])), reason)
        timeout_ms = self.config.authentication_timeout_ms
        reason = f"the client did not authenticate within authentication_timeout_ms={timeout_ms}"
        timer = self.loop.call_later(timeout_ms / 1000, self._drop, address, link, reason)
        self._unfinished.setdefault(address, {})[link] = timer
        self.unfinished_count += 1

    def end_login(self, address: str, link: ServerLink) -> None:
        """Remove a connection that has logged in or has ended. Idempotent."""
        links = self._unfinished.get(address, {})
        if link in links:
            links.pop(link).cancel()
            self.unfinished_count -= 1
            if not links:
                del self._unfinished[address]

    def _drop(self, address: str, link: ServerLink, reason: str) -> None:
        self.end_login(address, link)
        link.abort(RemoteProtocolError(reason))
