"""Registers the broker in zkserver, and learns the ids of the broker and its cluster.

Source: Kafka `KafkaZkClient`. KAFKA-4277 describes the case that the registration from the broker's
previous session still exists.
"""

import asyncio
import random
from collections import deque
from collections.abc import Awaitable, Callable, Iterable, Mapping
from contextlib import suppress
from typing import Any, Final

from duolog.zk import SessionState, ZkClient
from duolog_protocol.errors import (
    BadVersionError,
    ConfigError,
    DataDirectoryError,
    NoAuthError,
    NodeExistsError,
    NoNodeError,
)
from duolog_protocol.remedies import ManualPage
from duolog_runtime.clocks import Clock
from duolog_runtime.logs import Logger

from ...metadata import znodes
from ...metadata.features import Features
from ...metadata.membership import RESERVED_BROKER_MAX_ID
from ...metadata.metadata_image import BrokerInfo, LinkReport
from ..control_plane import LOST_METADATA_ADVICE
from ..pure import planning as decide
from ..pure.lifecycle import NO_EPOCH
from ..zk_calls import create_if_missing
from ..znode_reader import in_parallel
from .directory_generations import GenerationTracker, has_run_with
from .registration_data import Registration
from .session_file import ClientId

_REMEMBERED_SESSIONS: Final = 8


class Registrar:
    """Creates the ephemeral znode of this broker. The methods raise the errors of `ZkClient`."""

    def __init__(
        self,
        zk: ZkClient,
        registration: Registration,
        *,
        known_cluster_id: str | None,
        clock: Clock,
        rng: random.Random,
        log: Logger,
        on_identity: Callable[[int, str], Awaitable[None]],
        close_session: Callable[[ClientId], Awaitable[None]],
        generations: GenerationTracker | None = None,
    ) -> None:
        """`on_identity` receives the ids of broker and cluster before each registration."""
        self._zk = zk
        self._registration = registration
        self._clock = clock
        self._rng = rng
        self._log = log
        self._on_identity = on_identity
        self._close_session = close_session
        self.generations = generations
        self._sessions: deque[ClientId] = deque(maxlen=_REMEMBERED_SESSIONS)
        """The last sessions in which this process tried to register."""
        self._last_epoch = NO_EPOCH
        """czxid of the last registration of this process, which proves that its id is unique."""
        self._is_unwritten = False
        self._has_placeholder = False
        self._registered_session_id: int | None = None
        self._first_epoch = NO_EPOCH
        self._zk_base_ms = clock.wall_ms() - clock.now_ms()
        """The time of day of zkserver, minus the monotonic time of this process."""
        self.cluster_id = known_cluster_id
        self.rebuilds_count = 0
        self.is_id_taken = False
        """Whether the last attempt to register has found another session under this id."""
        self.verified_session_id = 0
        """The last session in which zkserver had the current metadata of this cluster."""

    @property
    def clock_offset_ms(self) -> int:
        """This broker's present time of day minus that of zkserver."""
        return self._clock.wall_ms() - self._clock.now_ms() - self._zk_base_ms

    @property
    def broker_id(self) -> int:
        """Id of this broker; -1 if zkserver generates it and has not done so yet."""
        return self._registration.broker_id

    @property
    def features(self) -> Features:
        """The highest feature levels that this broker supports."""
        return self._registration.features

    @property
    def has_ever_registered(self) -> bool:
        """Whether this process has had a registration."""
        return self._first_epoch != NO_EPOCH

    @property
    def has_registered_in_session(self) -> bool:
        """Whether the present session has created a registration, and is not replacing it."""
        return self._registered_session_id == session_id_of(self._zk)

    async def register(self) -> int | None:
        """Create the registration, and return its broker epoch; None if the caller must try again.

        Raises ConfigError if another broker has the same id.
        """
        await self._make_parents()
        session_id = session_id_of(self._zk)
        await self._join_cluster()
        if self.generations is not None:
            if self.rebuilds_count:
                await self.generations.add_to_rebuilt(self.broker_id)
            await self.generations.compare(self.broker_id)
        self.verified_session_id = session_id
        self._registered_session_id = None
        me = self._registration = self._registration._replace(unreached=(), links=LinkReport())
        path = znodes.broker_path(me.broker_id)
        self._remember_session()
        await self._withdraw_outdated(path)
        self.is_id_taken = False
        with suppress(NodeExistsError):
            await self._zk.create(path, me.encode(self._clock.wall_ms()), ephemeral=True)
        stat = await self._zk.exists(path)
        if stat is None:
            return None
        if stat.ephemeral_owner != session_id_of(self._zk):
            self.is_id_taken = True
            await self._wait_until_removed(path, stat.ephemeral_owner)
            return None
        self._registered_session_id = stat.ephemeral_owner
        self._zk_base_ms = stat.mtime - self._clock.now_ms()
        if self.generations is not None:
            await self.generations.write(me.broker_id, stat.czxid, is_registration=True)
        self._last_epoch = stat.czxid
        if self._first_epoch == NO_EPOCH:
            self._first_epoch = stat.czxid
        return stat.czxid

    async def register_placeholder(self) -> None:
        """Replace a lost registration without the disk. The broker never serves in its epoch."""
        former_id, session_id = self._registered_session_id, session_id_of(self._zk)
        if former_id is None:
            return
        if former_id != session_id and not await self._has_same_metadata():
            return
        if (former_id, session_id) != (self._registered_session_id, session_id_of(self._zk)):
            return  # `register` has taken over, or the checked session has ended
        self._has_placeholder = True
        self._remember_session()
        self._registration = self._registration._replace(unreached=(), links=LinkReport())
        data = self._registration.encode(self._clock.wall_ms())
        await self._zk.create(znodes.broker_path(self.broker_id), data, ephemeral=True)
        if self._registered_session_id == former_id:
            self._registered_session_id = session_id

    async def _has_same_metadata(self) -> bool:
        """Return whether zkserver has been neither replaced nor restored. Needs no disk."""
        data, _ = await self._zk.get(znodes.CLUSTER_ID)
        if znodes.decode_cluster_id(data) != self.cluster_id:
            return False
        return self.generations is None or await self.generations.is_current(self.broker_id)

    def _remember_session(self) -> None:
        if (session := self._zk.client_id) and session not in self._sessions:
            self._sessions.append(session)

    async def check_address(self, brokers: Mapping[int, BrokerInfo]) -> None:
        """Raise ConfigError if a broker that ran before this one advertises the same address."""
        for other in brokers.values():
            is_earlier = other.epoch < self._first_epoch and not other.is_silent
            if not is_earlier or other.broker_id == self.broker_id:
                continue
            if address := brokers[self.broker_id].shared_address(other):
                await self._zk.close()  # ends the registration at once
                rule = (
                    f"broker {other.broker_id} already advertises this address: give each broker "
                    "its own"
                )
                raise ConfigError("advertised_listeners", address, rule)

    async def _withdraw_outdated(self, path: str) -> None:
        """Delete the last registration if this session still has it, for a new broker epoch."""
        if self._last_epoch == NO_EPOCH and not self._has_placeholder:
            return
        stat = await self._zk.exists(path)
        if stat is not None and stat.ephemeral_owner == session_id_of(self._zk):
            is_outdated = stat.czxid == self._last_epoch or self._has_placeholder
            if is_outdated:
                with suppress(NoNodeError):
                    await self._zk.delete(path)
        self._has_placeholder = False

    async def answer(self, brokers: Mapping[int, BrokerInfo]) -> None:
        """Write the registration again if another one is newer: see `with_silence`."""
        if brokers[self.broker_id].written_zxid < max(each.epoch for each in brokers.values()):
            await self.rewrite()

    async def rewrite(self) -> None:
        """Write the registration again, with the present time."""
        self._is_unwritten = True
        await self.update()

    async def update(self, **fields: Any) -> None:
        """Change fields of the `Registration`, in the same broker epoch."""
        changed = self._registration._replace(**fields)
        if changed != self._registration or self._is_unwritten:
            self._registration, self._is_unwritten = changed, True
            data = changed.encode(self._clock.wall_ms())
            stat = await self._zk.set(znodes.broker_path(self.broker_id), data, -1)
            self._zk_base_ms = stat.mtime - self._clock.now_ms()
            if self._registration is changed:  # otherwise another task has a newer write under way
                self._is_unwritten = False

    async def _wait_until_removed(self, path: str, owner: int) -> None:
        """Wait for the end of another session that is registered under this broker's id."""
        if password := dict(self._sessions).get(owner):
            # The client gave up a session that zkserver still has: both were suspended, or
            # zkserver has restarted.
            await self._close_session((owner, password))
            with suppress(NoNodeError, BadVersionError):  # the next attempt looks again
                await self._remove_znodes_of(owner, path)
            return

        gone = asyncio.Event()
        if await self._zk.exists(path, watch=lambda _event: gone.set()) is None:
            return
        limit_s = 2 * self._zk.negotiated_timeout + 1
        advice = (
            "if this broker has replaced one that crashed, wait; otherwise check that no other "
            "running broker has this broker_id"
        )
        self._log.warning("registration_taken", path=path, waiting_s=limit_s, advice=advice)
        interrupted = False

        def on_state(_state: SessionState) -> None:
            nonlocal interrupted
            interrupted = True

        self._zk.add_listener(on_state)
        try:
            async with asyncio.timeout(limit_s):
                await gone.wait()
        except TimeoutError:
            # After an interruption zkserver extends all sessions, also this broker's previous one.
            # A broker that was registered before waits without a limit, because its id is unique.
            if not interrupted and self._last_epoch == NO_EPOCH:
                raise ConfigError(
                    "broker_id",
                    self.broker_id,
                    f"another broker is registered under this id ({path}): choose another id "
                    "if this broker is new. Otherwise find out which process uses its id",
                ) from None
        finally:
            self._zk.remove_listener(on_state)

    async def _remove_znodes_of(self, former_id: int, path: str) -> None:
        """Delete the registration and the controller's znode, if a former session still has them.

        zkserver's import keeps the sessions but not their passwords, so nobody can close them.
        """
        registration = await self._zk.exists(path)
        if registration is None or registration.ephemeral_owner != former_id:
            return
        transaction = self._zk.transaction().delete(path, registration.version)

        # Each new controller raises the epoch, so the check protects a successor's znode.
        epoch = await self._zk.exists(znodes.CONTROLLER_EPOCH)
        claim = await self._zk.exists(znodes.CONTROLLER)
        if epoch is not None and claim is not None and claim.ephemeral_owner == former_id:
            transaction.check(znodes.CONTROLLER_EPOCH, epoch.version).delete(znodes.CONTROLLER)
        await transaction.commit()

    async def _make_parents(self) -> None:
        paths = znodes.PERSISTENT_PARENTS
        if self.cluster_id is None and not await self._zk.exists(znodes.CLUSTER_ID):
            transaction = self._zk.transaction()  # a new cluster starts a tenth sooner with it
            for path in _with_parents(paths):
                transaction.create(path, b"")
            with suppress(NodeExistsError, NoNodeError, NoAuthError):
                await transaction.commit()
                return
        stats = await in_parallel(paths, self._zk.exists)
        missing = [path for path, stat in zip(paths, stats, strict=True) if stat is None]
        # zkserver executes the requests of a session in order, and syncs them together.
        await in_parallel(
            _with_parents(missing), lambda path: create_if_missing(self._zk, path, b"")
        )

    async def _join_cluster(self) -> None:
        """Read or create the cluster id and this broker's id.

        Raises DataDirectoryError if the data directory belongs to another cluster.
        """
        try:
            data, _ = await self._zk.get(znodes.CLUSTER_ID)
        except NoNodeError:
            await self._found_cluster()
            data, _ = await self._zk.get(znodes.CLUSTER_ID)
        cluster_id = znodes.decode_cluster_id(data)
        known = self.cluster_id
        if known is not None and known != cluster_id:
            raise DataDirectoryError(
                f"the data directory belongs to cluster {known}, but zkserver has cluster "
                f"{cluster_id}: connect the broker to the zkserver of its cluster, with the same "
                "chroot, and check that both have their own volumes. If that zkserver's data is "
                "lost, keep this directory as it is, and see "
                f"{ManualPage('operate/backup.md#rebuild-lost-metadata')}"
            )
        self.cluster_id, self.rebuilds_count = cluster_id, znodes.decode_rebuilds_count(data)
        if (wanted := self._registration.initial_cluster_id) not in ("", cluster_id):
            self._log.warning("cluster_id_kept", cluster_id=cluster_id, ignored=wanted)
        if self._registration.broker_id == -1:
            stat = await self._zk.set(znodes.BROKER_SEQID, b"", -1)
            broker_id = RESERVED_BROKER_MAX_ID + stat.version
            self._registration = self._registration._replace(broker_id=broker_id)
        await self._on_identity(self.broker_id, cluster_id)

    async def _found_cluster(self) -> None:
        """Create the cluster id. A new cluster has its feature levels before it has a broker."""
        if self.cluster_id is not None:
            if not await has_run_with(self._zk, self.broker_id):
                raise DataDirectoryError(
                    f"the data directory belongs to cluster {self.cluster_id}, but "
                    f"{LOST_METADATA_ADVICE}"
                )
            # This broker has run with this zkserver, so somebody has removed the znode.
            data = znodes.encode_cluster_id(self.cluster_id, self.rebuilds_count)
            await create_if_missing(self._zk, znodes.CLUSTER_ID, data)
            return
        cluster_id = self._registration.initial_cluster_id or decide.new_topic_id(self._rng)
        transaction = self._zk.transaction()
        transaction.create(znodes.CLUSTER_ID, znodes.encode_cluster_id(cluster_id))
        if not self._registration.holds_features and not await self._zk.exists(znodes.FEATURES):
            transaction.create(znodes.FEATURES, znodes.encode_features(self.features))
        with suppress(NodeExistsError):
            await transaction.commit()


def _with_parents(paths: Iterable[str]) -> list[str]:
    return sorted({each for path in paths for each in (path, path.rpartition("/")[0]) if each})


def session_id_of(zk: ZkClient) -> int:
    """Return the id of the current session; 0 if there is none."""
    return 0 if zk.client_id is None else zk.client_id[0]
