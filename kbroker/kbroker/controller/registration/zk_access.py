"""How a broker authenticates to ZooKeeper, and the ACLs that protect the cluster's znodes.

All brokers of a cluster need the same identity in ZooKeeper. If the setting `zookeeper_digest_file`
names a file, the identity is the user in that file. Otherwise it is the subject of the brokers'
certificates, or the user in the section `Client` of their JAAS configuration.

Source: KIP-38 and KIP-515. The method `close_znodes` sets the brokers' ACL on all existing znodes
of the cluster, as Kafka's `ZkSecurityMigrator` does.
"""

import asyncio
from contextlib import suppress
from ssl import SSLContext
from typing import TYPE_CHECKING, Any, Final

from duolog.acls import CREATOR_ALL_ACL, READ_ACL_UNSAFE, make_digest_acl
from duolog.zk import ZkClient
from duolog.zk.greeter import SASL_IF_OFFERED
from duolog.zk.pure.session import parse_hosts
from duolog_protocol.errors import ConfigError, Error, NoAuthError, NoNodeError
from duolog_protocol.types import Acl, Perms
from duolog_runtime.clocks import Clock
from duolog_runtime.daemon.config import is_loopback, require
from duolog_runtime.logs import Logger
from duolog_runtime.net.connection import ClientLink, connect
from duolog_runtime.settings.problems import SettingUsageError
from duolog_runtime.settings.text_files import read_secret

from ...metadata import znodes
from ...network.dialer import followed_tls
from ...settings.broker_config import BrokerConfig
from .zk_quotas import clear_quotas

if TYPE_CHECKING:
    from duolog_runtime.security.tls_context import FollowedFiles

ROOTS: Final = frozenset(
    path.split("/")[1]
    for path in (
        *znodes.PERSISTENT_PARENTS,
        znodes.CONTROLLER,
        znodes.CONTROLLER_EPOCH,
        znodes.CLUSTER_ID,
        znodes.PRODUCER_IDS,
        znodes.FEATURES,
    )
)
"""The children of the root that belong to the cluster, besides those of ACLs."""
ACL_ROOTS: Final = "kafka-acl"
SYSTEM_PATHS: Final = ("/zookeeper", "/zookeeper/quota")
CONCURRENT_ZNODES: Final = 64
RETRY_SECONDS: Final = 1.0


class ZkAccess:
    """The credentials of one broker for zkserver."""

    def __init__(self, config: BrokerConfig, clock: Clock, log: Logger) -> None:
        """Read the files. Raises ConfigError."""
        self._config = config
        self._log = log
        self._refusing: set[tuple[str, int]] = set()
        """The addresses that have refused a connection since any zkserver last accepted one."""
        self._acl: tuple[Acl, ...] = CREATOR_ALL_ACL
        self.client_arguments: dict[str, Any] = {"connect": self.connect}
        """Arguments of each `ZkClient` of this broker."""
        self.tls: FollowedFiles[SSLContext] | None = None
        self._login = config.kafka_secrets.zookeeper_login if config.kafka_secrets else None
        logins = [(SASL_IF_OFFERED, ":".join(self._login))] if self._login else []
        self.client_arguments["auth_data"] = logins
        keystore, digest_file = config.zookeeper_ssl_keystore_location, config.zookeeper_digest_file
        truststore = config.zookeeper_ssl_truststore_location
        if config.zookeeper_ssl_client_enable:
            from duolog_runtime.security.tls_context import TlsFiles

            from ...security.files import store_secrets

            secrets = store_secrets(config.kafka_secrets, prefix="zookeeper.ssl.")
            files = TlsFiles(
                keystore,
                ca_file=truststore,
                prefix="zookeeper_ssl_",
                secrets=secrets,
                checks_mode=not secrets.keystore_password,
            )
            checks_host = bool(config.zookeeper_ssl_endpoint_identification_algorithm)
            self.tls = followed_tls(files, checks_host, clock, log, ("clientAuth",))
        elif keystore or truststore:
            rule = "must be true if TLS certificates for zkserver are configured"
            raise SettingUsageError("zookeeper_ssl_client_enable", False, rule)
        if digest_file:
            user, _, password = read_secret("zookeeper_digest_file", digest_file).partition(":")
            rule = "must contain USER:PASSWORD"
            require(bool(user and password), "zookeeper_digest_file", digest_file, rule)
            logins.append(("digest", f"{user}:{password}"))
            self._acl = (make_digest_acl(user, password, all=True),)
        if config.zookeeper_set_acl:
            rule = (
                "requires the broker to authenticate to zkserver: set "
                "zookeeper_ssl_keystore_location or zookeeper_digest_file"
            )
            require(
                bool(keystore or digest_file or self._login),
                "zookeeper_set_acl",
                True,
                rule,
                SettingUsageError,
            )
            self.client_arguments["default_acl"] = self._acl
        elif (config.authorizer_class_name or not config.insecure) and not all(
            is_loopback(each.host) for each in config.opened_listeners().values()
        ):
            remedy = "give all brokers the same zkserver login, and only then set zookeeper_set_acl"
            reason = f"any zkserver client can change users and ACLs: {remedy}"
            log.warning("znodes_left_open", reason=reason)

    async def connect(self, host: str, port: int, **arguments: Any) -> ClientLink:
        """Open a connection to a zkserver, with TLS if it is configured."""
        context = self.tls.current() if self.tls else None
        try:
            link = await connect(host, port, **arguments, ssl_context=context)
        except Error as error:
            if isinstance(error.__cause__, ConnectionRefusedError):
                self._refusing.add((host, port))
            raise
        self._refusing.clear()
        return link

    def have_all_servers_stopped(self) -> bool:
        """Return whether every zkserver refuses connections. In an election, they accept them."""
        return self._refusing.issuperset(parse_hosts(self._config.zookeeper).addresses)

    async def close_znodes(self, zk: ZkClient) -> None:
        """With `zookeeper_set_acl`, give all znodes of the cluster the brokers' ACL.

        Each start repeats this, because brokers without the setting create open znodes. Raises
        ConfigError if this broker has no identity, or not that of the cluster.
        """
        while self._config.zookeeper_set_acl:
            try:
                count = await self._close_all(zk)
            except ConfigError:
                raise
            except Error as error:
                self._log.warning("znodes_not_closed", error=str(error))
                await asyncio.sleep(RETRY_SECONDS)
            else:
                self._log.info("znodes_closed", count=count)
                return

    async def _end_quotas(self, chroot: str, acl: tuple[Acl, ...]) -> None:
        """Take ADMIN on the parents of the chroot from everybody, because it allows a quota.

        Then look for the quotas that exist already.
        """
        hosts, path = self._config.zookeeper.partition("/")[0], chroot
        async with ZkClient(hosts, **self.client_arguments) as zk:
            while path := path.rpartition("/")[0]:
                with suppress(NoAuthError):  # then it is not open to everybody
                    found, stat = await zk.get_acls(path)
                    if any(e.scheme == "world" and e.perms & Perms.ADMIN for e in found):
                        kept = [
                            e._replace(perms=e.perms & ~Perms.ADMIN) if e.scheme == "world" else e
                            for e in found
                        ]
                        await zk.set_acls(path, [*kept, *acl], stat.aversion)
            await clear_quotas(zk, chroot, _is_root, self._log)

    async def _close_all(self, zk: ZkClient) -> int:
        """Close parents before their children, so that no stranger adds a child unnoticed."""
        acl, count = self._acl, 0
        if acl is CREATOR_ALL_ACL:
            acl = tuple(
                Acl(Perms.ALL, *each) for each in await zk.whoami() if each[0] in ("x509", "sasl")
            )
            rule = (
                "requires zkserver to authenticate the broker: configure tls_client_auth or SASL "
                "users on zkserver"
            )
            require(bool(acl), "zookeeper_set_acl", True, rule, SettingUsageError)

        async def close(path: str, wanted: tuple[Acl, ...] = acl) -> list[str]:
            nonlocal count
            try:
                found, stat = await zk.get_acls(path)
                if set(found) != set(wanted):
                    stat = await zk.set_acls(path, wanted)
                    count += 1
                return await zk.get_children(path) if stat.num_children else []
            except NoNodeError:
                return []
            except NoAuthError:
                rule = (
                    f"cannot restrict access to {zk.chroot}{path}, which belongs to another "
                    "identity. "
                )
                advice = "Use the same zkserver login on all brokers, and one chroot per cluster"
                raise ConfigError("zookeeper_set_acl", True, rule + advice) from None

        await zk.ensure_path("/")
        await zk.sync("/")
        # The ACL of the root decides about creating and deleting /controller.
        top = await close("/", (*acl, *READ_ACL_UNSAFE))
        for path in () if zk.chroot else SYSTEM_PATHS:
            with suppress(ConfigError):  # an administrator has closed it already
                await close(path, (*acl, *READ_ACL_UNSAFE))
        waiting = [f"/{each}" for each in top if _is_root(each)]
        while waiting:
            paths = waiting[-CONCURRENT_ZNODES:]
            del waiting[-CONCURRENT_ZNODES:]
            results = await asyncio.gather(*map(close, paths), return_exceptions=True)
            for path, children in zip(paths, results, strict=True):
                if isinstance(children, BaseException):
                    raise children
                waiting += [f"{path}/{each}" for each in children]
        await self._end_quotas(zk.chroot, acl)
        return count


def _is_root(name: str) -> bool:
    return name in ROOTS or name.startswith(ACL_ROOTS)
