"""The users and ACLs of a test cluster (`Cluster`), and the settings with which clients log in."""

import asyncio
import re
import ssl
import sys
from collections.abc import Iterable, Mapping, Sequence
from typing import TYPE_CHECKING, Any, Final

from duolog import AclBinding, Admin
from duolog.brokers.security import PROTOCOLS
from duolog.brokers.settings import one_of
from duolog_protocol.errors import ConfigError
from duolog_runtime.security.sasl_client import MECHANISMS
from duolog_runtime.settings.problems import SettingUsageError
from kbroker.security.settings import IAM

from ..ports import free_ports
from .files import ADMIN, BROKER, MECHANISM, SecurityFiles
from .tokens import TOKEN_SECONDS, Issuer, TokenIssuer, UserTokens

if TYPE_CHECKING:
    from .iam_suite import IamSuite

_POLL_SECONDS: Final = 0.002
_MIN_LOGIN_SECONDS: Final = 2
"""The date of a signature is rounded down to a second."""
_LOGIN: Final = {
    "sasl.mechanism": "sasl_mechanism",
    "sasl.username": "sasl_plain_username",
    "sasl.password": "sasl_plain_password",
    "oauth_cb": "sasl_oauth_token_provider",
}


class ClusterAccess:
    """The security of the brokers of one cluster; `Cluster` describes the arguments."""

    files: SecurityFiles
    """Exists after `create_files`, as does the next attribute."""
    command_config: str
    """Path of the settings with which the command `duolog` logs in as the administrator."""

    def __init__(
        self,
        protocol: str,
        mechanism: str,
        users: Mapping[str, str] | Iterable[str],
        acls: Iterable[Sequence[str]] | None,
        listeners: Iterable[str] = (),
        *,
        iam_region: str | None = None,
        iam_login_seconds: int | None = None,
    ) -> None:
        """Raises ConfigError."""
        self._protocol, self._mechanism = str(protocol).upper(), str(mechanism).upper()
        self.has_iam = self._mechanism == IAM
        _check_iam(iam_region, iam_login_seconds, has_iam=self.has_iam)
        self._region = iam_region
        self._login_seconds = iam_login_seconds
        self._suite: IamSuite | None = None
        self._trust_directory: str | None = None
        self.iam_variables: dict[str, str] = {}
        """The AWS keys of the first user and the CA file, if the mechanism is AWS_MSK_IAM."""
        one_of("security", self._protocol, PROTOCOLS[1:])
        one_of("sasl_mechanism", self._mechanism, (*MECHANISMS, IAM))
        self._ports: dict[str, list[int]] = {}
        """Of each further listener, by protocol, in the order of the brokers."""
        for each in [listeners] if isinstance(listeners, str) else listeners:
            one_of("listeners", str(each).upper(), PROTOCOLS)
            self._ports[each.upper()] = []
        self._ports.pop(self._protocol, None)
        if not isinstance(users, Mapping):
            names = [users] if isinstance(users, str) else users
            users = {each: f"{each}-secret" for each in names}
        if BROKER in users:
            raise ConfigError(
                "users", BROKER, "this user name is reserved for the brokers: choose another name"
            )
        self._users = dict(users)
        if self.has_iam:
            self._check_iam_logins()
        self._acls = None if acls is None else [_binding(each) for each in acls]
        self._passwords: dict[str, str] = {}
        """The passwords that are valid now."""
        self.issuer: Issuer | None = None
        """Signs tokens if the mechanism is OAUTHBEARER or AWS_MSK_IAM."""

    @property
    def _has_sasl(self) -> bool:
        return any(each.startswith("SASL") for each in (self._protocol, *self._ports))

    def _check_iam_logins(self) -> None:
        if not self._has_sasl:
            raise ConfigError(
                "security",
                self._protocol,
                "this protocol does not support IAM authentication: use SASL_SSL",
            )
        for user in self._users:
            if "/" in user:
                raise ConfigError(
                    "users",
                    user,
                    "this user name is used as an AWS access key, so it must not contain /",
                )

    def serve_suite(self, suite: IamSuite) -> None:
        """Before the start, fit the IAM logins to the tests of another process."""
        self._suite = suite

    def store_trust_in(self, directory: str) -> None:
        """Before the start, choose the place of the CA files, which otherwise stay until exit."""
        self._trust_directory = directory

    def create_files(self, directory: str) -> None:
        """Create certificates and the first users."""
        self.files = SecurityFiles(f"{directory}/security")
        # A stored password could lock the cluster's own client out at the next start.
        admin_password = self._users.get(ADMIN)
        suite = self._iam_suite() if self.has_iam else None
        if suite is not None and self.files.adopt_authority(suite.authority_pem):
            admin_password = admin_password or suite.admin_password
        self.files.create(admin_password=admin_password)

        self._passwords = self._users | {ADMIN: self.files.admin_settings()["sasl.password"]}
        login = self.confluent_settings(ADMIN)
        if self._mechanism == "OAUTHBEARER":
            self.issuer = TokenIssuer(self.files.directory)
            login["sasl.mechanism"] = "PLAIN"
        elif suite is not None:
            self._create_iam_account(suite)
            login["sasl.mechanism"] = MECHANISM
        self.command_config = self.files.write_properties("command", login)

    def _iam_suite(self) -> IamSuite:
        from .iam_suite import current_suite

        return self._suite or current_suite()

    def _create_iam_account(self, suite: IamSuite) -> None:
        from kbroker.security.pure.iam import IamAccount

        from .iam import DEFAULT_REGION, IamIssuer, login_variables

        usual_regions = (*filter(_is_region, suite.regions.values()), DEFAULT_REGION)
        tests_permissions = bool(self._users) or self._acls is not None
        account = IamAccount(
            region=self._region or usual_regions[0],
            secrets=self._passwords,
            login_seconds=self._login_seconds,
            other_regions=() if self._region else usual_regions,
            placeholder_user=None if tests_permissions else ADMIN,
        )
        self.issuer = IamIssuer(account)

        first_user = next(iter(self._passwords))
        self.iam_variables = login_variables(
            account, first_user, self.files.ca_file, suite.trust, self._trust_directory
        )
        if self._region is None:
            self.iam_variables |= suite.regions

    def choose_ports(self, brokers_count: int) -> None:
        """Give the further listeners their ports, which they keep across restarts."""
        count = brokers_count * len(self._ports)
        ports = free_ports(count) if count else []
        for at, protocol in enumerate(self._ports):
            self._ports[protocol] = ports[at * brokers_count : (at + 1) * brokers_count]

    def further_ports(self, listener: str | None) -> list[int]:
        """Return the ports of a listener; none for the first listener. Raises ConfigError."""
        return self._ports.get(self._protocol_of(listener), [])

    def _protocol_of(self, listener: str | None) -> str:
        protocol = self._protocol if listener is None else str(listener).upper()
        one_of("listener", protocol, (self._protocol, *self._ports))
        return protocol

    def broker_settings(self, port: int, rank: int = 0) -> dict[str, Any]:
        """Return the settings of a broker; `rank` is its position among the brokers."""
        ports = {self._protocol: port} | {name: each[rank] for name, each in self._ports.items()}
        listeners = ",".join(f"{name}://127.0.0.1:{each}" for name, each in ports.items())
        found = self.files.broker_settings() | {"listeners": listeners}
        if self._acls is None:
            del found["authorizer_class_name"]
        if self.issuer is not None:
            return found | self.issuer.broker_settings
        return found | {"sasl_mechanism_inter_broker_protocol": self._mechanism}

    async def create_users_and_acls(self, admin: Admin, broker_ids: Iterable[int]) -> None:
        """Return when all brokers know them. The caller sets a time limit."""
        for user, password in self._users.items():
            if user != ADMIN and self._has_sasl:
                await admin.set_password(user, password)
        await admin.create_acls(self._acls or ())

        async def state(broker_id: int | None) -> object:
            acls = self._acls and await admin.describe_acls(broker_id=broker_id)
            return acls, await admin.describe_users(broker_id=broker_id)

        wanted, waiting = await state(None), list(broker_ids)
        while waiting:
            if await state(waiting[-1]) == wanted:
                waiting.pop()
            else:
                await asyncio.sleep(_POLL_SECONDS)

    def confluent_settings(self, user: str, listener: str | None = None) -> dict[str, Any]:
        """Return the security settings of a user for confluent-kafka. Raises ConfigError."""
        one_of("user", user, tuple(self._passwords))
        protocol = self._protocol_of(listener)
        found: dict[str, Any] = {"security.protocol": protocol}
        if protocol == "PLAINTEXT":
            return found
        if protocol.endswith("SSL"):
            found["ssl.ca.location"] = self.iam_variables.get("DUOLOG_CA_FILE", self.files.ca_file)
        if protocol == "SSL":
            path = self.files.certificate(user)
            return found | {"ssl.certificate.location": path, "ssl.key.location": path}
        found["sasl.mechanism"] = self._mechanism
        if self.issuer is not None:
            tokens = UserTokens(self.issuer, user, self._login_seconds or TOKEN_SECONDS)
            return found | {"sasl.mechanism": "OAUTHBEARER", "oauth_cb": tokens}
        return found | {"sasl.username": user, "sasl.password": self._passwords[user]}

    def client_settings(self, user: str, listener: str | None = None) -> dict[str, Any]:
        """Return the security settings of a user for duolog and aiokafka. Raises ConfigError."""
        return client_arguments(self.confluent_settings(user, listener))


def client_arguments(settings: dict[str, Any]) -> dict[str, Any]:
    """Convert the result of `confluent_settings` to arguments of duolog and aiokafka."""
    found = {"security_protocol": settings["security.protocol"]}
    if "ssl.ca.location" in settings:
        found["ssl_context"] = _tls_context(settings)
    found |= {argument: settings[name] for name, argument in _LOGIN.items() if name in settings}
    if "oauth_cb" in settings and (aiokafka := sys.modules.get("aiokafka.abc")):
        aiokafka.AbstractTokenProvider.register(UserTokens)  # aiokafka checks the class
    return found


def _tls_context(settings: dict[str, Any]) -> ssl.SSLContext:
    """OpenSSL reads the files itself, so it also finds them if the test has a fake file system."""
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.minimum_version = ssl.TLSVersion.TLSv1_2
    context.load_verify_locations(settings["ssl.ca.location"])
    context.verify_flags |= ssl.VERIFY_X509_PARTIAL_CHAIN
    if path := settings.get("ssl.certificate.location"):
        context.load_cert_chain(path)
    return context


def _is_region(name: str) -> bool:
    return re.fullmatch("[a-z][a-z0-9-]{0,39}", name) is not None


def _check_iam(region: object, seconds: object, *, has_iam: bool) -> None:
    for name, value in ("iam_region", region), ("iam_login_seconds", seconds):
        if value is not None and not has_iam:
            raise SettingUsageError(name, value, f'requires sasl_mechanism="{IAM}"')
    if region is not None and not _is_region(str(region)):
        raise ConfigError("iam_region", region, "must be an AWS region, such as eu-west-1")
    is_valid = isinstance(seconds, int) and _MIN_LOGIN_SECONDS <= seconds <= TOKEN_SECONDS
    if seconds is not None and not is_valid:
        rule = f"must be a whole number from {_MIN_LOGIN_SECONDS} to {TOKEN_SECONDS}"
        raise ConfigError("iam_login_seconds", seconds, rule)


def _binding(given: Sequence[str]) -> AclBinding:
    if not isinstance(given, tuple | list) or not 3 <= len(given) <= len(AclBinding._fields):
        rule = "must be a list of ACLs, such as [('alice', 'READ', 'TOPIC', 'orders')]"
        raise ConfigError("acls", given, rule)
    return AclBinding(*given)
