"""Registers the broker in zkserver, elects the controller, and keeps the metadata image current.

`controller.planning` makes the decisions, `znode_reader` reads znodes, and `znode_writer` writes
them for the controller. Behaviour in each state of the zkserver session:

    CONNECTED      register, elect a controller, read the topics, elect leaders, serve requests
    SUSPENDED      serve the partitions that are led; administrative requests fail (retriable)
    LOST           refuse produce requests, because other brokers may lead; register again

Watches only wake one task, which then reads the changed znodes. A burst of changes therefore costs
one read, and a missed event does no harm.

Source: Kafka `KafkaController.elect`, `KafkaZkClient`; KAFKA-6082; KAFKA-4277 (the registration of
the previous session still exists).
"""

from __future__ import annotations

import asyncio
import random
from collections.abc import Awaitable, Callable, Sequence
from typing import Final, TypeVar

from duolog.zk import SessionState, WatchedEvent, ZkClient
from duolog_protocol.broker.broker_messages import (
    CreateTopicResponse,
    DeleteTopicResponse,
    NewTopicRequest,
)
from duolog_protocol.error_codes import KafkaErrorCode
from duolog_protocol.errors import (
    BadVersionError,
    BrokerError,
    BrokerNotAvailableError,
    BrokerRequestTimedOutError,
    ConfigError,
    ConnectionClosedError,
    CorruptRecordError,
    DataDirectoryError,
    Error,
    NodeExistsError,
    NoNodeError,
    NotControllerError,
    SessionExpiredError,
    StorageError,
    TransportError,
)
from duolog_protocol.types import TopicPartition
from duolog_runtime.clocks import Clock
from duolog_runtime.logs import Logger

from ...controller import planning as decide
from ...controller import znodes
from ...controller.metadata_image import EMPTY_IMAGE, NO_LEADER, BrokerInfo, MetadataImage
from ...controller.planning import Refusal, TopicPlan
from ...partitions.topic_config import TopicConfig
from ..control_plane import DataPlane
from .broker_monitor import BrokerMonitor
from .isr_writer import IsrWriter
from .registration import Registration
from .topic_changes import TopicChanges
from .znode_reader import ZnodeReader
from .znode_writer import ControllerLost, ZnodeWriter, first_error_raised

_RETRY_MS_FIRST: Final = 50
_RETRY_MS_LAST: Final = 2_000
_INCOMPLETE_RETRY_SECONDS: Final = 1.0
_SEQID_TRIES: Final = 20
_NOT_BEGUN: Final = "the request timed out before this topic was processed: nothing was changed"

T = TypeVar("T")
R = TypeVar("R")


class _Again(Exception):
    """A znode changed while it was read: start again immediately."""


class ControllerLink:
    """The broker's control plane.

    The task `run` and administrative requests change the image, one at a time.
    """

    def __init__(
        self,
        zk: ZkClient,
        registration: Registration,
        data_plane: DataPlane,
        topic_defaults: TopicConfig,
        *,
        default_partitions: int,
        known_cluster_id: str | None,
        clock: Clock,
        rng: random.Random,
        log: Logger,
        on_identity: Callable[[int, str], Awaitable[None]],
        broker_timeout_ms: int = 3_000,
    ) -> None:
        self._zk = zk
        self._registration = registration
        self._data_plane = data_plane
        self._topic_defaults = topic_defaults
        self._default_partitions = default_partitions
        self._known_cluster_id = known_cluster_id
        self._clock = clock
        self._rng = rng
        self._log = log
        self._on_identity = on_identity
        self._wake = asyncio.Event()
        self._reader = ZnodeReader(zk, log)
        self._writer = ZnodeWriter(zk, self._reader, log)
        self._isrs = IsrWriter(zk)
        self._changes = TopicChanges(zk, self._wake.set)
        self._monitor = BrokerMonitor(broker_timeout_ms, self._wake.set, rng, log)
        self._image = EMPTY_IMAGE
        self._names: dict[str, str] = {}
        """Topic names by topic id, from `_named_image`."""
        self._named_image = EMPTY_IMAGE
        self._broker_epoch = -1
        """czxid of this broker's registration; -1 while it is not registered."""
        self._has_served = False
        """Whether this process was registered before, which proves that its id is unique."""
        self._is_controller = False
        self._turn = asyncio.Lock()
        """Held while the image changes, by the task or by an administrative request."""
        self.registered = asyncio.Event()
        """Set while the broker is registered and accepts produce requests."""

    # ---- called by the data plane --------------------------------------------------------------

    @property
    def image(self) -> MetadataImage:
        """The newest cluster metadata that this broker knows."""
        return self._image

    def topic_name(self, topic_id: str) -> str | None:
        """Return the name of the topic with this id, None if it is unknown."""
        if self._named_image is not self._image:
            self._names = {each.topic_id: each.name for each in self._image.topics.values()}
            self._named_image = self._image
        return self._names.get(topic_id)

    @property
    def is_controller(self) -> bool:
        """Whether this broker is the controller.

        Another broker may already have replaced it; its writes then fail.
        """
        return self._is_controller

    @property
    def broker_id(self) -> int:
        """Id of this broker; -1 if zkserver generates it and has not done so yet."""
        return self._registration.broker_id

    async def create_topics(
        self, requests: tuple[NewTopicRequest, ...], timeout_ms: int, validate_only: bool
    ) -> tuple[CreateTopicResponse, ...]:
        """See ControlPlane."""
        self._check_may_administer()
        names = [request.name for request in requests]

        async def create(request: NewTopicRequest) -> CreateTopicResponse:
            return await self._create_topic(request, names.count(request.name), validate_only)

        def late(request: NewTopicRequest) -> CreateTopicResponse:
            return _not_created(request, KafkaErrorCode.REQUEST_TIMED_OUT, _NOT_BEGUN)

        return tuple(await self._one_by_one(requests, timeout_ms, create, late))

    async def delete_topics(
        self, names: tuple[str, ...], timeout_ms: int
    ) -> tuple[DeleteTopicResponse, ...]:
        """See ControlPlane."""
        self._check_may_administer()

        def late(name: str) -> DeleteTopicResponse:
            return DeleteTopicResponse(name, "", KafkaErrorCode.REQUEST_TIMED_OUT, _NOT_BEGUN)

        return tuple(await self._one_by_one(names, timeout_ms, self._delete_topic, late))

    async def alter_isr(
        self, key: TopicPartition, isr: tuple[int, ...], partition_epoch: int, leader_epoch: int
    ) -> int:
        """See IsrControl."""
        self._check_registered()
        return await self._isrs.write(
            self._image,
            self.broker_id,
            key,
            isr,
            partition_epoch,
            leader_epoch,
            self._writer.defaults,
        )

    async def allocate_producer_ids(self) -> range:
        """See ControlPlane."""
        self._check_registered()
        for _ in range(_SEQID_TRIES):
            try:
                data, stat = await self._zk.get(znodes.PRODUCER_IDS)
                first = znodes.decode_last_producer_id(data) + 1
                last = first + znodes.PRODUCER_ID_BLOCK - 1
                block = znodes.encode_producer_ids(self.broker_id, first, last)
                await self._zk.set(znodes.PRODUCER_IDS, block, stat.version)
                return range(first, last + 1)
            except NoNodeError:
                await self._writer.create_if_missing(
                    znodes.PRODUCER_IDS, znodes.encode_producer_ids(self.broker_id, -1, -1)
                )
            except BadVersionError:
                continue  # another broker has allocated that block
            except CorruptRecordError as error:
                raise BrokerError(str(error)) from error  # an administrator must repair the znode
            except Error as error:
                # The write may have succeeded. The block then stays unused: there are 2^63 ids.
                raise BrokerNotAvailableError(f"zkserver: {error}") from error
        raise BrokerNotAvailableError(
            f"no producer ids allocated after {_SEQID_TRIES} attempts, because other brokers "
            "allocated them at the same time: retry"
        )

    # ---- the task ------------------------------------------------------------------------------

    async def run(self) -> None:
        """Keep the broker registered and its image current, until cancelled."""
        self._zk.add_listener(self._on_session_state)
        delay_ms = _RETRY_MS_FIRST
        try:
            while True:
                try:
                    await self._zk.wait_for(SessionState.CONNECTED)
                    async with self._turn:
                        await self._settle()
                    delay_ms = _RETRY_MS_FIRST
                except _Again:
                    continue
                except ControllerLost:
                    self._resign("a newer controller epoch was found")
                    self._wake.set()
                except Error as error:
                    if isinstance(error, ConfigError | StorageError) and not isinstance(
                        error, znodes.CorruptZnodeError
                    ):
                        raise  # an error of this broker, which a retry cannot solve
                    self._log.warning("coordination_interrupted", error=_words(error))
                    if not (error.retriable or isinstance(error, SessionExpiredError)):
                        # Another tool has changed a znode: discard the cached state, read all.
                        self._resign(f"the znodes have changed: {_words(error)}")
                        self._changes.mark_all()
                    self._wake.set()
                    await asyncio.sleep(self._rng.uniform(0.5, 1.0) * delay_ms / 1000)
                    delay_ms = min(2 * delay_ms, _RETRY_MS_LAST)
                await self._wake.wait()
                self._wake.clear()
        finally:
            self._zk.remove_listener(self._on_session_state)
            self._changes.stop()
            self._monitor.stop()

    def _on_session_state(self, state: SessionState) -> None:
        if state is SessionState.LOST:
            self._resign("the session expired")
            self._lose_registration("the session with zkserver expired")
            self._log.warning("session_expired", broker_id=self.broker_id)
        self._wake.set()

    def _lose_registration(self, reason: str) -> None:
        """Refuse produce requests: other brokers may lead this broker's partitions."""
        self._broker_epoch = -1
        self.registered.clear()
        self._data_plane.fence(reason)

    def _on_watch(self, _event: WatchedEvent) -> None:
        self._wake.set()

    async def _settle(self) -> None:
        """Register, elect a controller and update the image. Each step is idempotent."""
        if self._broker_epoch == -1:
            await self._register()
        if not self._is_controller:
            await self._elect()
        elif not await self._claimed_by_us():
            raise ControllerLost
        await self._changes.watch()
        brokers = await self._reader.brokers(self._on_watch)
        me = brokers.get(self.broker_id)
        if me is None or me.epoch != self._broker_epoch:
            self._lose_registration("the registration was removed")
            raise BrokerNotAvailableError(
                f"{znodes.broker_path(self.broker_id)} is not the registration of this broker"
            )
        if self._is_controller:
            brokers = await self._remove_dead(brokers)
        self._image = await self._read_changed_topics(self._image._replace(brokers=brokers))
        image = self._image
        if self._is_controller:
            image = await self._settle_as_controller(image)
        await self._publish(image)
        self._monitor.follow(
            [
                each
                for each in brokers.values()
                if each.broker_id != self.broker_id
                and (self._is_controller or each.broker_id == image.controller_id)
            ]
        )
        if not self.registered.is_set() and self._broker_epoch != -1:
            self._data_plane.unfence(self._broker_epoch)
            self._has_served = True
            self.registered.set()
            self._log.info(
                "broker_registered",
                broker_id=self.broker_id,
                broker_epoch=self._broker_epoch,
                controller=self._is_controller,
            )

    async def _remove_dead(self, brokers: dict[int, BrokerInfo]) -> dict[int, BrokerInfo]:
        """Delete the registrations of dead brokers, and return the other brokers."""
        live: dict[int, BrokerInfo] = {}
        for broker_id, broker in brokers.items():
            if self._monitor.is_dead(broker_id, broker.epoch):
                await self._writer.remove_registration(broker_id)
            else:
                live[broker_id] = broker
        return live

    async def _read_changed_topics(self, image: MetadataImage) -> MetadataImage:
        changed = self._changes.take(image)
        try:
            return await self._reader.topics(image, changed)
        except BaseException:
            self._changes.mark_all()
            raise

    async def _publish(self, image: MetadataImage) -> bool:
        """Apply an image to the replicas. Returns false if some partitions could not be opened.

        A retry is then scheduled.
        """
        self._image = image
        self._isrs.on_image(image)
        if await self._data_plane.apply_image(image):
            return True
        asyncio.get_running_loop().call_later(_INCOMPLETE_RETRY_SECONDS, self._wake.set)
        return False

    # ---- registration and election -------------------------------------------------------------

    async def _register(self) -> None:
        """Create the registration; its czxid is the broker epoch.

        Raises ConfigError if another broker has the same id.
        """
        await self._make_parents()
        await self._join_cluster()
        me = self._registration
        path = znodes.broker_path(me.broker_id)
        data = me.encode(self._clock.wall_ms())
        try:
            await self._zk.create(path, data, ephemeral=True)
        except NodeExistsError:
            await self._wait_for_our_place(path)
        stat = await self._zk.exists(path)
        if stat is None or stat.ephemeral_owner != self._session_id():
            raise _Again
        if me.continuity is not None:
            me.continuity.on_registered(stat.czxid)
        self._broker_epoch = stat.czxid

    async def _wait_for_our_place(self, path: str) -> None:
        """Wait until the existing registration under this broker's id is removed.

        Returns at once if the registration belongs to the current session.
        """
        gone = asyncio.Event()
        stat = await self._zk.exists(path, watch=lambda _event: gone.set())
        if stat is None or stat.ephemeral_owner == self._session_id():
            if stat is None:
                raise _Again
            return
        limit_s = 2 * self._zk.negotiated_timeout + 1
        self._log.warning("registration_taken", path=path, waiting_s=limit_s)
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
            if not interrupted and not self._has_served:
                raise ConfigError(
                    "broker_id",
                    self.broker_id,
                    f"another broker is registered under this id ({path}): choose another id",
                ) from None
        finally:
            self._zk.remove_listener(on_state)
        raise _Again

    def _session_id(self) -> int:
        client_id = self._zk.client_id
        return 0 if client_id is None else client_id[0]

    async def _make_parents(self) -> None:
        paths = znodes.PERSISTENT_PARENTS
        for path, stat in zip(paths, await self._reader.stats(paths), strict=True):
            if stat is None:
                await self._zk.ensure_path(path)

    async def _join_cluster(self) -> None:
        """Read or create the cluster id and this broker's id.

        Raises DataDirectoryError if the data directory belongs to another cluster.
        """
        try:
            data, _ = await self._zk.get(znodes.CLUSTER_ID)
        except NoNodeError:
            made = znodes.encode_cluster_id(decide.new_topic_id(self._rng))
            await self._writer.create_if_missing(znodes.CLUSTER_ID, made)
            data, _ = await self._zk.get(znodes.CLUSTER_ID)
        cluster_id = znodes.decode_cluster_id(data)
        known = self._known_cluster_id
        if known is not None and known != cluster_id:
            raise DataDirectoryError(
                f"the data directory belongs to cluster {known}, but zkserver has cluster "
                f"{cluster_id}: connect the broker to the zkserver of its cluster, or use another "
                "data directory"
            )
        self._known_cluster_id = cluster_id
        if self._registration.broker_id == -1:
            stat = await self._zk.set(znodes.BROKER_SEQID, b"", -1)
            broker_id = znodes.RESERVED_BROKER_MAX_ID + stat.version
            self._registration = self._registration._replace(broker_id=broker_id)
        self._image = self._image._replace(cluster_id=cluster_id)
        await self._on_identity(self.broker_id, cluster_id)

    async def _elect(self) -> None:
        """Become the controller, or read which broker is. Sets a watch on `/controller`."""
        try:
            data, stat = await self._zk.get(znodes.CONTROLLER, watch=self._on_watch)
        except NoNodeError:
            await self._claim()
            return
        if stat.ephemeral_owner == self._session_id():
            # This session created the znode, but the broker resigned or the response was lost.
            await self._become_controller()
            return
        controller_id = self._reader.controller(data)
        known = self._image.brokers.get(controller_id)
        if known is not None and self._monitor.is_dead(controller_id, known.epoch):
            await self._claim(from_dead=controller_id)
        else:
            self._note_controller(controller_id)

    async def _claim(self, from_dead: int = NO_LEADER) -> None:
        """Try to become the controller. `from_dead`: replace this controller, which is dead."""
        await self._writer.create_if_missing(
            znodes.CONTROLLER_EPOCH, str(znodes.FIRST_CONTROLLER_EPOCH).encode()
        )
        data, stat = await self._zk.get(znodes.CONTROLLER_EPOCH)
        epoch = znodes.decode_epoch(data) + 1
        if from_dead != NO_LEADER and not await self._is_dead_controller(from_dead):
            self._wake.set()
            return
        claim = znodes.encode_controller(self.broker_id, self._clock.wall_ms())
        transaction = self._zk.transaction()
        if from_dead != NO_LEADER:
            transaction.delete(znodes.CONTROLLER)
        transaction.create(znodes.CONTROLLER, claim, ephemeral=True)
        transaction.set_data(znodes.CONTROLLER_EPOCH, str(epoch).encode(), stat.version)
        try:
            first_error_raised(await transaction.commit())
        except (NodeExistsError, BadVersionError, NoNodeError):
            # Another broker won the election, or an earlier claim of this broker succeeded although
            # its response was lost. The task reads `/controller` again.
            self._wake.set()
            return
        except TransportError:
            # The response was lost: the task reads `/controller` again to learn the result.
            self._wake.set()
            raise
        await self._become_controller()

    async def _is_dead_controller(self, broker_id: int) -> bool:
        """Return whether a dead broker is still the controller.

        The caller has read the controller epoch before, and its write checks that version.
        """
        try:
            data, _ = await self._zk.get(znodes.CONTROLLER)
        except NoNodeError:
            return False
        stat = await self._zk.exists(znodes.broker_path(broker_id))
        return self._reader.controller(data) == broker_id and (
            stat is None or self._monitor.is_dead(broker_id, stat.czxid)
        )

    async def _become_controller(self) -> None:
        """Start to act as the controller, after `/controller` was created in this session.

        Reads the controller epoch, which every write then checks, and has all topics read again.
        """
        session_id = self._session_id()
        data, stat = await self._zk.get(znodes.CONTROLLER_EPOCH)
        if not await self._claimed_by_us() or session_id != self._session_id():
            self._wake.set()
            return
        await self._zk.get(znodes.CONTROLLER, watch=self._on_watch)
        self._writer.controller_epoch = znodes.decode_epoch(data)
        self._writer.epoch_version = stat.version
        self._writer.session_id = session_id
        self._is_controller = True
        self._note_controller(self.broker_id)
        self._log.info(
            "controller_elected", broker_id=self.broker_id, epoch=self._writer.controller_epoch
        )
        self._changes.mark_all()

    async def _claimed_by_us(self) -> bool:
        stat = await self._zk.exists(znodes.CONTROLLER)
        return stat is not None and stat.ephemeral_owner == self._session_id()

    def _note_controller(self, broker_id: int) -> None:
        self._image = self._image._replace(controller_id=broker_id)

    def _resign(self, reason: str) -> None:
        if self._is_controller:
            self._is_controller = False
            self._log.warning("controller_resigned", broker_id=self.broker_id, reason=reason)
        self._note_controller(NO_LEADER)

    # ---- the controller's work -----------------------------------------------------------------

    async def _settle_as_controller(self, image: MetadataImage) -> MetadataImage:
        """Complete unfinished deletions, and elect leaders where necessary."""
        for name in await self._reader.deletions(self._on_watch):
            image = await self._writer.finish_deletion(image, name)
        return await self._writer.write_elections(image)

    async def _one_by_one(
        self,
        items: Sequence[T],
        timeout_ms: int,
        work: Callable[[T], Awaitable[R]],
        late: Callable[[T], R],
    ) -> list[R]:
        """Call `work` for each item, while no other task changes the image.

        Items that have not started within `timeout_ms` get the result of `late`. An item that has
        started is completed: every call to zkserver has its own time limit.
        """
        done: list[R] = []
        deadline_ms = self._clock.now_ms() + timeout_ms
        try:
            async with asyncio.timeout(timeout_ms / 1000):
                await self._turn.acquire()
        except TimeoutError:
            return [late(item) for item in items]
        try:
            for item in items:
                in_time = not done or self._clock.now_ms() < deadline_ms
                done.append(await work(item) if in_time else late(item))
        finally:
            self._turn.release()
        return done

    async def _create_topic(
        self, request: NewTopicRequest, times_named: int, validate_only: bool
    ) -> CreateTopicResponse:
        if times_named > 1:
            return _not_created(
                request, KafkaErrorCode.INVALID_REQUEST, "the request contains this topic twice"
            )
        plan = decide.plan_topic(
            request, self._image, self._topic_defaults, self._default_partitions, self._rng
        )
        if isinstance(plan, Refusal):
            return _not_created(request, plan.error_code, plan.message)
        if not validate_only:
            try:
                await self._write_topic(plan)
            except NodeExistsError:
                self._wake.set()
                return _not_created(
                    request,
                    KafkaErrorCode.TOPIC_ALREADY_EXISTS,
                    f"topic {plan.name!r} already exists",
                )
            except (Error, ControllerLost) as error:
                return _not_created(request, self._code_of(error), _words(error))
        return CreateTopicResponse(
            plan.name, plan.topic_id, 0, None, len(plan.replicas), plan.replication_factor
        )

    async def _write_topic(self, plan: TopicPlan) -> None:
        """Write a topic and its settings in one transaction, then the states of its partitions.

        After a crash between the two, the next controller writes the states. Raises
        BrokerRequestTimedOutError if the topic is created but cannot be used yet.
        """
        await self._writer.write_topic(plan)
        image = decide.apply_topic(self._image, plan.image())
        try:
            image = await self._writer.write_elections(image)
        except StorageError:
            raise
        except (Error, ControllerLost) as error:
            self._image = image
            self._code_of(error)
            raise BrokerRequestTimedOutError(
                f"topic {plan.name!r} is created, but has no leaders yet: {_words(error)}"
            ) from error
        if not await self._publish(image):
            raise BrokerRequestTimedOutError(
                f"topic {plan.name!r} is created, but the broker could not open all of its "
                "partitions: it has no disk space or no file descriptors left, and retries"
            )
        self._log.info("topic_created", topic=plan.name, partitions=len(plan.replicas))

    async def _delete_topic(self, name: str) -> DeleteTopicResponse:
        topic = self._image.topics.get(name)
        if topic is None:
            code = KafkaErrorCode.UNKNOWN_TOPIC_OR_PARTITION
            return DeleteTopicResponse(name, "", code, f"topic {name!r} does not exist")
        try:
            await self._writer.request_deletion(name)
            await self._publish(await self._writer.finish_deletion(self._image, name))
        except (Error, ControllerLost) as error:
            return DeleteTopicResponse(name, topic.topic_id, self._code_of(error), _words(error))
        return DeleteTopicResponse(name, topic.topic_id, 0, None)

    def _code_of(self, error: Error | ControllerLost) -> int:
        """Return the error code for a failed write, and wake the task to read the znodes again.

        Raises a StorageError again: the log of this broker has failed, and the broker must stop.
        """
        self._wake.set()
        if isinstance(error, StorageError) and not isinstance(error, znodes.CorruptZnodeError):
            raise error
        if isinstance(error, ControllerLost):
            self._resign("a newer controller epoch was found")
            return KafkaErrorCode.NOT_CONTROLLER
        self._log.warning("topic_not_written", error=_words(error))
        if isinstance(error, BrokerError):
            return error.code
        if not error.definite:
            return KafkaErrorCode.REQUEST_TIMED_OUT
        if error.retriable or isinstance(error, SessionExpiredError | ConnectionClosedError):
            return KafkaErrorCode.BROKER_NOT_AVAILABLE
        return KafkaErrorCode.UNKNOWN_SERVER_ERROR

    # ---- preconditions of requests -------------------------------------------------------------

    def _check_registered(self) -> None:
        if self._broker_epoch == -1:
            raise BrokerNotAvailableError("the broker is not registered with zkserver at present")

    def _check_may_administer(self) -> None:
        self._check_registered()
        if not self._is_controller:
            raise NotControllerError(f"broker {self._image.controller_id} is the controller")
        if self._zk.state is not SessionState.CONNECTED:
            raise BrokerNotAvailableError("zkserver cannot be reached at present")


def _not_created(request: NewTopicRequest, code: int, message: str) -> CreateTopicResponse:
    return CreateTopicResponse(
        request.name, "", code, message, request.num_partitions, request.replication_factor
    )


def _words(error: Exception) -> str:
    return str(error) or type(error).__name__
