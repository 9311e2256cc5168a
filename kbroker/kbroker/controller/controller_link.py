"""The control task: keeps the broker registered in ZooKeeper, and its cluster metadata current.

Every broker runs this task. On the controller, it also elects leaders. The module
`pure.planning` makes the controller's decisions. The module `znode_reader` reads znodes, and
the module `znode_writer` writes them for the controller. The module `pure.lifecycle` has the
state machine of the registration.

This table shows each state of the ZooKeeper session, and what the broker does in that state:

    CONNECTED      register, elect a controller, read the topics, elect leaders, serve requests
    SUSPENDED      serve the partitions that it leads; administrative requests fail (retriable)
    LOST           keep leading until other brokers have replaced it; register again

The module `outage` decides when a broker without a connection to zkserver must stop leading.

Watches only wake the task, which then reads the changed znodes in one *round*. A burst of changes
therefore costs one read, and a missed event does no harm. The same task executes administrative
requests, so the metadata has one writer and needs no lock.
"""

import asyncio
import random
from collections.abc import Awaitable, Callable, Iterable, Mapping
from typing import Final

from duolog.zk import SessionState, WatchedEvent, ZkClient
from duolog_protocol.error_codes import KafkaErrorCode
from duolog_protocol.errors import (
    BrokerError,
    BrokerNotAvailableError,
    ConfigError,
    ConnectionClosedError,
    Error,
    NoNodeError,
    NotControllerError,
    SessionExpiredError,
    StorageError,
)
from duolog_runtime.clocks import Clock
from duolog_runtime.logs import Logger
from duolog_runtime.supervision import spawn

from ..metadata import znodes
from ..metadata.features import SUPPORTED
from ..metadata.membership import member_ids
from ..metadata.metadata_image import (
    EMPTY_IMAGE,
    NO_LEADER,
    BrokerInfo,
    MetadataImage,
    TopicImage,
    with_silence,
)
from ..metadata.topic_rules.topic_names import name_problem
from ..network.dialer import PLAIN_DIALER, Dialer
from .active_controller.controller_election import ControllerElection
from .active_controller.handover_calls import HandoverCalls, LocalHandover
from .active_controller.znode_writer import ControllerLost, ZnodeWriter
from .admin_queue import AdminQueue, text_of
from .control_plane import DataPlane
from .failure_detection.broker_monitor import BrokerMonitor
from .failure_detection.outage import until_replaced
from .isr_writer import IsrWriter
from .own_orders import OwnOrders
from .pure import planning as decide
from .pure.deletion_orders import deletion_refusal
from .pure.fitness import with_fitness
from .pure.lifecycle import (
    UNREGISTERED,
    BrokerStage,
    Event,
    Fenced,
    LifecycleEffect,
    Registered,
    Signal,
)
from .pure.partition_changes import has_outdated_leadership
from .registration.peer_releases import OldPeerError, PeerReleases
from .registration.registrar import Registrar
from .topic_changes import TopicChanges
from .wakeup import Wakeup
from .znode_reader import ZnodeReader

CATCH_UP_SECONDS: Final = 1.0
"""Maximum time for which a request about an unknown topic or broker waits for zkserver."""
_CATCH_UP_TOPICS: Final = 10
"""Maximum number of unknown topics of one request that are looked up."""
_RETRY_MS_FIRST: Final = 50
_RETRY_MS_LAST: Final = 2_000
_INCOMPLETE_RETRY_SECONDS: Final = 1.0
_ANSWER_SHARE: Final = 5
"""A new registration waits a fifth of the broker timeout for the answers of the other brokers."""


class ControllerLink:
    """Owns the metadata image, and runs all work that changes it."""

    def __init__(
        self,
        zk: ZkClient,
        registrar: Registrar,
        data_plane: DataPlane,
        *,
        broker_timeout_ms: int,
        clock: Clock,
        rng: random.Random,
        log: Logger,
        wakeup: Wakeup,
        prepare: Callable[[MetadataImage], Awaitable[None]] | None,
        may_delete_topics: Callable[[], bool],
        local_handover: LocalHandover,
        dialer: Dialer = PLAIN_DIALER,
    ) -> None:
        self.zk = zk
        self.registrar = registrar
        self._data_plane = data_plane
        self._prepare = prepare
        self._rng = rng
        self._dialer = dialer
        self._broker_timeout_ms = broker_timeout_ms

        self.lifecycle = UNREGISTERED
        self.is_replaced = False
        """The broker has lost its leaderships, but `image` may still name it as a leader."""
        self.answered_epochs: set[int] = set()
        """The present registrations that have answered any registration of this process."""
        self._outage: asyncio.Task[None] | None = None
        """Performs WATCH_PEERS."""
        self._answers_due_ms = 0
        """Time at which a joining broker stops waiting for silent ones."""

        self._clock = clock
        self._log = log
        self._wakeup = wakeup
        self._retry_ms = _RETRY_MS_FIRST
        self.reader = ZnodeReader(zk, log)
        self._releases = PeerReleases(dialer, self.wake)
        self.writer = ZnodeWriter(zk, self.reader, log)
        self._handovers = HandoverCalls(
            self.writer.moves,
            local_handover,
            dialer=dialer,
            timeout_ms=broker_timeout_ms,
            log=log,
            on_answer=self.wake,
        )

        self._may_delete_topics = may_delete_topics
        self._orders = OwnOrders(zk, lambda: registrar.broker_id, self._on_watch)
        self.writer.orders.on_written = self._orders.on_written
        self._applied = EMPTY_IMAGE
        """The last image that was applied to the replicas, with its orders."""
        self.isrs = IsrWriter(zk)
        self.changes = TopicChanges(zk, self.wake)
        self.requests = AdminQueue(wakeup.has_work.set, self.code_of, self._is_taking_over)
        self.writer.on_written = self.requests.on_written
        self.monitor = BrokerMonitor(broker_timeout_ms, self.wake, log, dialer)
        self.liveness = self.monitor.liveness
        self.election = ControllerElection(
            zk,
            registrar,
            self.reader,
            self.writer,
            self.liveness,
            clock=clock,
            log=log,
            wake=self.wake,
        )

        self._readers: list[Callable[[], Awaitable[None]]] = []
        self._duties: list[Callable[[MetadataImage], Awaitable[MetadataImage]]] = []
        self._reports: list[Callable[[], Awaitable[None]]] = [self.report_links]
        self._replies: tuple[int, ...] = ()
        """The `LinkReport.witnesses` to publish."""
        self._refreshes: dict[asyncio.Event, None] = {}

        self._timer: asyncio.TimerHandle | None = None
        """Starts the next round if no event does. Each image replaces this timer."""
        self._absence_timer: asyncio.TimerHandle | None = None
        self._settled_controller_epoch = -1
        """The last controller epoch in which this broker has completed the controller's duties."""
        self._is_stalled = False
        """Whether `_refresh_if` has failed since the last round. It does not wait again then."""
        self.image = EMPTY_IMAGE
        """The newest cluster metadata that this broker knows."""
        self._published = asyncio.Event()
        """Set when an image is published, and replaced by a new event."""
        self.registered = asyncio.Event()
        """Set while the broker is registered and accepts produce requests."""

    def wake(self) -> None:
        """Make the control task start a round soon."""
        self._wakeup.for_round()

    def follow(self, read: Callable[[], Awaitable[None]]) -> None:
        """Call `read` in each round, before the elections and before `registered` is set."""
        self._readers.append(read)

    def add_duty(self, duty: Callable[[MetadataImage], Awaitable[MetadataImage]]) -> None:
        """Call `duty` in each round of the controller; it returns the image with its writes."""
        self._duties.append(duty)

    def add_report(self, report: Callable[[], Awaitable[None]]) -> None:
        """Call `report` at the end of each round, when the replicas have the image."""
        self._reports.append(report)

    async def wait_for(self, is_reached: Callable[[MetadataImage], bool]) -> None:
        """Wait until `is_reached` is true for the image. The caller sets a timeout."""
        while not is_reached(self.image):
            await self._published.wait()

    async def refresh(self) -> None:
        """See ControlPlane."""
        refreshed = asyncio.Event()
        self._refreshes[refreshed] = None
        self.wake()
        try:
            await refreshed.wait()
        finally:
            self._refreshes.pop(refreshed, None)

    async def catch_up(self, names: Iterable[str]) -> None:
        """Refresh the metadata if one of these topics is too new for this broker to know it.

        A client that has just created a topic then finds it on every broker. Never raises.
        """
        # The controller creates the topics itself, so it is never behind.
        if self.election.is_controller:
            return

        # A refresh can't help a topic that has had its first elections, has invalid znodes
        # (`unreadable`), or has an illegal name.
        image = self.image
        missing = [
            name
            for name in dict.fromkeys(names)
            if not (image.has_leaders(name) or name in image.unreadable or name_problem(name))
        ]

        # A client is waiting, so the lookups are limited. One refresh covers all topics.
        async def has_new_topic() -> bool:
            for name in missing[:_CATCH_UP_TOPICS]:
                if await self.zk.exists(znodes.topic_path(name)) is not None:
                    return True
            return False

        if missing:
            await self._refresh_if(has_new_topic)

    async def catch_up_on_brokers(self, assigned: Iterable[Iterable[int]], count: int = 0) -> None:
        """Refresh the metadata if a request needs a broker that is too new for it. Never raises.

        The request names the `assigned` replicas, and needs `count` brokers. Its client may have
        learned of a new broker from another one, before the controller has read the registration.
        """
        members = member_ids(self.image)

        async def has_new_broker() -> bool:
            registered = await self.zk.get_children(znodes.BROKER_IDS)
            return not set(map(str, members)).issuperset(registered)

        if count > len(members) or not all(map(members.issuperset, assigned)):
            await self._refresh_if(has_new_broker)

    async def _refresh_if(self, is_behind: Callable[[], Awaitable[bool]]) -> None:
        """Refresh the metadata within a short time, if `is_behind` finds newer data in zkserver."""
        is_connected = self.zk.state is SessionState.CONNECTED
        if self._is_stalled or not self.registered.is_set() or not is_connected:
            return

        # Our zkserver may be behind the others, so only a read after a sync is conclusive.
        try:
            async with asyncio.timeout(CATCH_UP_SECONDS):
                await self.zk.sync(znodes.TOPICS)
                if await is_behind():
                    await self.refresh()
        except TimeoutError, Error:
            # Schedule a read of the metadata. Until it succeeds, other requests skip this wait.
            self._is_stalled = True
            self.wake()

    # ---- the task ------------------------------------------------------------------------------

    async def run(self) -> None:
        """Keep the broker's metadata current and execute admin requests, until cancelled.

        Watches only wake this task, which then reads the changed znodes and acts on them in one
        "round". The same task executes the requests, so the metadata needs no lock.

        Either job can plan to replace a healthy leader. `_handovers.send` then asks that leader to
        pause and let its followers catch up first. `timing_control` lets the monitor notice if a
        job blocks on a hung disk.
        """
        self.zk.add_listener(self._on_session_state)
        try:
            while True:
                # Clear the event first, so that a wakeup during the work below isn't lost.
                self._wakeup.has_work.clear()
                if self._wakeup.is_round_due:
                    with self.monitor.timing_control():
                        await self._round()
                    self._handovers.send(self.image.brokers, self.registrar.broker_id)

                # One step at a time, so that a long request cannot delay a failover.
                if self.requests.can_step:
                    with self.monitor.timing_control():
                        await self.requests.step()
                    self._handovers.send(self.image.brokers, self.registrar.broker_id)
                else:
                    await self._wakeup.has_work.wait()
        finally:
            self.zk.remove_listener(self._on_session_state)
            self.requests.close()
            self._handovers.stop()
            self.changes.stop()
            self.monitor.stop()
            self._releases.stop()

            # Cancel the wait for missing brokers, and the task that runs during zkserver outages.
            if self._absence_timer is not None:
                self._absence_timer.cancel()
            self._end_outage()

    def _is_taking_over(self) -> bool:
        """Return whether this broker was elected, but no round has given it a controller's image.

        Until then, the image can lack the stopped members, so a request would get too few replicas.
        """
        is_settled = self._settled_controller_epoch == self.writer.controller_epoch
        return self.election.is_controller and not is_settled

    async def write_generations(self) -> None:
        """Write the generations of the directory, in parallel with the rounds, until cancelled."""
        registrar = self.registrar
        assert registrar.generations is not None
        await registrar.generations.run(
            self.registered, lambda: (registrar.broker_id, self.lifecycle.broker_epoch)
        )

    async def _round(self) -> None:
        """Run one round: read the changed znodes and act on them, which `_settle` does.

        A failed round is repeated, unless its error is one that a retry cannot fix.
        """
        try:
            await self.zk.wait_for(SessionState.CONNECTED)

            # The flag is cleared first, so that a watch that fires meanwhile causes another round.
            self._wakeup.is_round_due = False

            # A planned election waits until the old leader reports that its followers have all its
            # records. That changes no znode, so the writer must be told to look at it again.
            self.writer.begin_round()
            await self._settle()
            self._retry_ms = _RETRY_MS_FIRST
        except ControllerLost:
            self._resign("a newer controller epoch was found")
            self.wake()
        except Error as error:
            if isinstance(error, ConfigError | OldPeerError) or _is_fatal(error):
                raise  # an error of this broker, which a retry cannot solve

            self._log.warning("coordination_interrupted", error=text_of(error))
            if not (error.retriable or isinstance(error, SessionExpiredError)):
                # This is no connection problem. Another tool may have changed a znode, so all
                # cached state is suspect and must be read again.
                self._resign(f"the znodes have changed: {text_of(error)}")
                self.changes.invalidate_all()

            self.wake()
            await asyncio.sleep(self._rng.uniform(0.5, 1.0) * self._retry_ms / 1000)
            self._retry_ms = min(2 * self._retry_ms, _RETRY_MS_LAST)

    def _on_session_state(self, state: SessionState) -> None:
        if state is SessionState.LOST:
            self._resign("the session expired")
            self._step(Signal.SESSION_LOST)
            self._log.warning("session_expired", broker_id=self.registrar.broker_id)
        elif state is SessionState.SUSPENDED:
            self._step(Signal.SUSPENDED)

        self.monitor.on_session_state(state)
        self.writer.absences.start_over(self._clock.now_ms())
        self._step(Signal.INTERRUPTED)
        self.wake()

    def _step(self, event: Event) -> None:
        """Pass an event to the state machine of the registration, and perform its effects."""
        self.lifecycle, effects = self.lifecycle.step(event)
        for effect in effects:
            # While zkserver is unreachable, a task asks the other brokers whether this one was
            # replaced. Every effect ends that task, and WATCH_PEERS starts a new one.
            self._end_outage()
            if effect is LifecycleEffect.END_WATCH:
                continue
            if effect is LifecycleEffect.WATCH_PEERS:
                self._outage = spawn(self._watch_peers(), name="outage")
                continue

            # The remaining effects are SERVE, FENCE (reject records) and KEEP_ROLES (keep leading
            # although the session is lost). The replicas must learn of each, but only SERVE means
            # that the broker is registered.
            self._data_plane.on_lifecycle(self.lifecycle)
            if effect is LifecycleEffect.SERVE:
                self.registered.set()
                self._log.info(
                    "broker_registered",
                    broker_id=self.registrar.broker_id,
                    broker_epoch=self.lifecycle.broker_epoch,
                    controller=self.election.is_controller,
                )
            else:
                self.registered.clear()

    async def _watch_peers(self) -> None:
        """Fence this broker, whose metadata may be old, once the others have replaced it."""
        broker_id = self.registrar.broker_id
        timeout_ms = self._broker_timeout_ms
        reason = await until_replaced(
            self.image, broker_id, self.zk, self.monitor, self._dialer, timeout_ms
        )
        self._log.warning("roles_given_up", reason=reason)
        others = self.image.brokers.keys() - {broker_id}
        self.is_replaced = not all(map(self.monitor.may_have_ended, others))
        self.lose_registration(reason)

    def _end_outage(self) -> None:
        outage = self._outage
        self._outage = None
        if outage is not None:
            outage.cancel()

    def step_down(self, reason: str) -> None:
        """Give up all roles and send the clients away, until the broker has registered again."""
        if self.lifecycle.stage is not BrokerStage.FENCED:
            self._log.warning("roles_given_up", reason=reason)
            self.is_replaced = True
            self.lose_registration(reason)

    def lose_registration(self, reason: str) -> None:
        """Refuse produce requests until the broker has registered again."""
        self.wake()
        self._step(Fenced(reason))

    def _on_watch(self, _event: WatchedEvent) -> None:
        self.wake()

    def _resign(self, reason: str) -> None:
        self.election.resign(reason)
        self.writer.absences.start_over(self._clock.now_ms())
        self.image = self.image._replace(controller_id=NO_LEADER)

    async def _settle(self) -> None:
        """Register, elect a controller, read the metadata, and apply it to the replicas.

        Every broker runs this "round" whenever znodes change, and `wake` schedules another. Each
        step is idempotent, so the whole round can be repeated after an error.
        """
        self._step(Signal.ROUND_BEGUN)
        if not self.lifecycle.is_registered and not await self._register():
            self.wake()
            return

        # This raises if zkserver has come back with older data, as from a backup. A counter (the
        # generation) that is stored both there and in the data directory reveals that.
        await self._compare_generations()

        # Callers of `refresh` wait to see every change that was made before their call.
        if refreshes := list(self._refreshes):
            await self.zk.sync(znodes.TOPICS)  # the watch events arrive before its response

        # Feature levels only rise, so a serving broker stops reading them at its highest ones.
        if self.image.features != SUPPORTED or not self.registered.is_set():
            self.image = await self.reader.features(
                self.image, self._on_watch, self.registrar.features
            )

        await self._elect()
        await self.changes.watch()
        brokers = await self.read_brokers()

        # The controller deletes the registration of a broker that it considers dead.
        me = brokers.get(self.registrar.broker_id)
        is_own_registration = me is not None and me.epoch == self.lifecycle.broker_epoch
        if me is None or not is_own_registration or not self.lifecycle.is_registered:
            self.is_replaced = True
            self.lose_registration("the registration was removed")
            path = znodes.broker_path(self.registrar.broker_id)
            raise BrokerNotAvailableError(
                f"the registration at {path} does not belong to this broker"
            )

        # A znode can outlive its broker, so each broker "answers" a newer registration by rewriting
        # its own, and counts as "silent" until then. `with_fitness` marks the brokers that should
        # not lead because of disk or network problems.
        await self.registrar.answer(brokers)
        brokers = with_fitness(with_silence(brokers, me.epoch), self.image.controller_id)
        self._note_answers(brokers)

        # Fail if an older broker advertises our address. Then update the failure detector.
        await self.registrar.check_address(brokers)
        self.monitor.follow(self.image._replace(brokers=brokers), me.broker_id)

        # A dead controller is replaced. The controller then unregisters dead brokers, so that the
        # leader elections below already replace them.
        if self.election.controller_id in self.liveness.dead:  # by the reports just read
            await self._elect()
        if self.election.is_controller:
            self.writer.absences.on_registered(brokers)
            brokers = await self._remove_dead(brokers)
        brokers_known_ms = self._clock.now_ms()

        # A joining broker waits briefly for silent ones, which its clients would otherwise miss.
        if self._awaits_answers(brokers):
            return
        self._log_unfit(brokers)

        # Other components read their znodes, such as dynamic settings, before the elections.
        for read in self._readers:
            await read()
        self.image = await self._read_changed_topics(self.image._replace(brokers=brokers))

        # Check again: if zkserver was restored during these reads, topics could be missing, and
        # applying the metadata would take their logs out of service.
        await self._compare_generations()

        # The controller times how long brokers have been missing, which unclean elections wait for,
        # and then completes deletions and elects leaders.
        image = self.image
        if self.election.is_controller:
            self._note_absences(image, brokers_known_ms)
            image = await self._settle_as_controller(image)
            self._settled_controller_epoch = self.writer.controller_epoch
        await self.publish(image)

        for refreshed in refreshes:
            self._refreshes.pop(refreshed, None)
            refreshed.set()

        # zkserver is responding, so requests for unknown topics may wait for a refresh again.
        self._is_stalled = False

        # A broker that lost its registration leaves itself out of Metadata responses until no
        # partition has that old registration as its leader.
        if self.is_replaced and self.lifecycle.is_registered:
            self.is_replaced = has_outdated_leadership(image, me.broker_id)
        self._step(Signal.METADATA_APPLIED)

        # The replicas now have the metadata, so the broker can publish its reports, such as log
        # ends and failing peers, and confirm the log deletions that the controller has ordered.
        for report in self._reports:
            if self.registered.is_set():
                await report()
        await self._orders.confirm(self._applied)

    def _note_answers(self, brokers: Mapping[int, BrokerInfo]) -> None:
        self.answered_epochs &= {broker.epoch for broker in brokers.values()}
        self.answered_epochs |= {
            broker.epoch for broker in brokers.values() if not broker.is_silent
        }

    def _note_absences(self, image: MetadataImage, known_ms: int) -> None:
        """Find the brokers that are gone, and schedule a round for the next one."""
        absences = self.writer.absences
        timeout_ms = int(self.zk.negotiated_timeout * 1000)
        absences.on_image(image, known_ms, timeout_ms)

        if self._absence_timer is not None:
            self._absence_timer.cancel()
        if (due_ms := absences.deadline_ms(timeout_ms)) is not None:
            seconds = max(due_ms - self._clock.now_ms(), 1) / 1000
            self._absence_timer = asyncio.get_running_loop().call_later(seconds, self.wake)

    async def read_brokers(self) -> dict[int, BrokerInfo]:
        """Return the registrations of the brokers whose release and feature levels suffice."""
        brokers = await self.reader.brokers(self._on_watch)
        too_old = await self._releases.too_old(brokers)
        return self.reader.able(brokers, self.image.features, too_old)

    async def report_links(self, *, with_replies: bool = True) -> None:
        """Publish the evidence. New replies claim that this broker can read all its metadata."""
        if with_replies:
            self._replies = self.liveness.report.witnesses
        links = self.liveness.report._replace(witnesses=self._replies)
        await self.registrar.update(unreached=self.liveness.unreached, links=links)

    def _log_unfit(self, brokers: Mapping[int, BrokerInfo]) -> None:
        for broker_id, broker in brokers.items():
            before = self.image.brokers.get(broker_id)
            if broker.has_hung_disk and not (before and before.has_hung_disk):
                self._log.warning("broker_unfit", peer_id=broker_id, reason="its disk is stalled")
            if broker.is_unreachable and not (before and before.is_unreachable):
                reason = "its connections with other brokers are failing"
                self._log.warning("broker_unfit", peer_id=broker_id, reason=reason)

    async def _refuse_old_cluster(self) -> None:
        """Raise OldPeerError if a running broker is too old for a rolling upgrade."""
        try:
            brokers = await self.reader.brokers(self._on_watch)
        except NoNodeError:
            return  # the cluster is new

        # A registration under our own id is left over, or `register` refuses it.
        brokers.pop(self.registrar.broker_id, None)
        if problems := await self._releases.too_old(brokers):
            raise OldPeerError(problems[min(problems)])

    async def _register(self) -> bool:
        """Try to register. Returns false if the caller must try again."""
        self._step(Signal.COMPARING)  # each registration compares the generations
        if not self.registrar.has_ever_registered:
            await self._refuse_old_cluster()
        if (epoch := await self.registrar.register()) is None:
            return False
        self.monitor.on_session_state(self.zk.state)  # older evidence must depose nobody
        self._step(Registered(epoch))
        self._answers_due_ms = self._clock.now_ms() + self._broker_timeout_ms // _ANSWER_SHARE
        return True

    def _awaits_answers(self, brokers: Mapping[int, BrokerInfo]) -> bool:
        """Return whether the first image should wait, because clients would miss brokers in it."""
        wait_ms = self._answers_due_ms - self._clock.now_ms()
        if self.lifecycle.stage is not BrokerStage.JOINING or wait_ms <= 0:
            return False
        if not any(broker.is_silent for broker in brokers.values()):
            return False
        self._wake_after(wait_ms / 1000)
        return True

    def _wake_after(self, seconds: float | None) -> None:
        if self._timer is not None:
            self._timer.cancel()
        if seconds is not None:
            self._timer = asyncio.get_running_loop().call_later(seconds, self.wake)

    async def _compare_generations(self) -> None:
        """Raise DataDirectoryError if zkserver has returned with older data."""
        if self.lifecycle.must_compare and self.registrar.generations is not None:
            self._step(Signal.COMPARING)
            try:
                await self.registrar.generations.compare(self.registrar.broker_id)
            except BaseException:
                self._step(Signal.INTERRUPTED)
                raise

    async def _elect(self) -> None:
        election = self.election
        if not election.is_controller:
            await election.elect(self.image)
            if election.is_controller:
                self.changes.invalidate_all()
        elif not await election.holds_claim():
            raise ControllerLost
        self.image = self.image._replace(
            cluster_id=self.registrar.cluster_id or "", controller_id=election.controller_id
        )

    async def _settle_as_controller(self, image: MetadataImage) -> MetadataImage:
        """Complete unfinished deletions, and elect leaders where necessary."""
        for name, topic_id in (await self.reader.deletions(self._on_watch)).items():
            if name not in image.topics:  # the topic can be newer than the image
                image = await self.reader.topics(image, {name: None})
            refusal = deletion_refusal(
                topic_id, image.topics.get(name), is_enabled=self._may_delete_topics()
            )
            if refusal is None:
                await self.writer.finish_deletion(name, image)
                image = decide.apply_deletion(image, name)
            else:
                await self.writer.discard_deletion(name, refusal)

        image = await self.writer.write_elections(image)
        for duty in self._duties:
            image = await duty(image)
        return image

    async def _remove_dead(self, brokers: dict[int, BrokerInfo]) -> dict[int, BrokerInfo]:
        """Delete the registrations of dead brokers, and return the other brokers."""
        live: dict[int, BrokerInfo] = {}
        for broker_id, broker in brokers.items():
            if not self.liveness.is_dead(broker_id, broker.epoch):
                live[broker_id] = broker
                continue

            if not broker.is_stopping:
                evidence = self.liveness.watched.get(broker_id)
                self._log.warning(
                    "broker_dead",
                    broker_id=self.registrar.broker_id,
                    dead_broker_id=broker_id,
                    epoch=broker.epoch,
                    reason=self.liveness.dead[broker_id].value,
                    last_error=evidence.error if evidence else "",
                )
            await self.writer.remove_registration(broker_id)
        return live

    async def _read_changed_topics(self, image: MetadataImage) -> MetadataImage:
        changed = self.changes.take(image)
        try:
            image = await self.reader.topics(image, changed)
            await self._orders.read()
        except BaseException:
            self.changes.invalidate_all()
            raise
        return image

    # ---- for administrative requests -----------------------------------------------------------

    async def open(self, topics: Iterable[TopicImage]) -> str | None:
        """Elect leaders for new partitions, and open the replicas of this broker.

        Returns the reason if the partitions cannot be used yet. A later round then completes them.
        """
        image = self.image
        for topic in topics:
            image = decide.apply_topic(image, topic)
        try:
            image = await self.writer.write_elections(image)
        except (Error, ControllerLost) as error:
            self.image = image
            self.code_of(error)
            return f"has no leaders yet: {text_of(error)}"
        if await self.publish(image):
            return None
        return (
            "the broker could not open all of its partitions: it has run out of disk space or "
            "file descriptors, and will keep retrying"
        )

    async def publish(self, image: MetadataImage) -> bool:
        """Apply an image to the replicas. Returns false if some partitions could not be opened.

        A retry is then scheduled.
        """
        self.image = image
        self.isrs.on_image(image)
        if self._prepare is not None:
            await self._prepare(image)

        with_orders = image._replace(orders=self._orders.current)
        is_complete = await self._data_plane.apply_image(with_orders)

        # An order must outlast its logs: without it, a restart would set them aside.
        undeleted = self._data_plane.undeleted_ids
        done = [order for order in with_orders.orders if order.topic_id not in undeleted]
        is_known = is_complete and None not in undeleted
        self._applied = image._replace(orders=tuple(done) if is_known else ())
        if (generations := self.registrar.generations) is not None:
            generations.on_applied(image, is_complete=is_complete)

        self._wake_after(None if is_complete else _INCOMPLETE_RETRY_SECONDS)
        published = self._published
        self._published = asyncio.Event()
        published.set()
        return is_complete

    def code_of(self, error: Exception) -> int:
        """Return the error code for a failed write, and wake the task to read the znodes again.

        Raises a StorageError again: the log of this broker has failed, and the broker must stop.
        """
        self.wake()
        if _is_fatal(error):
            raise error
        if isinstance(error, ControllerLost):
            self._resign("a newer controller epoch was found")
            return KafkaErrorCode.NOT_CONTROLLER
        if not isinstance(error, Error):
            self._log.error("request_failed", error=repr(error))
            return KafkaErrorCode.UNKNOWN_SERVER_ERROR

        self._log.warning("topic_not_written", error=text_of(error))
        if isinstance(error, BrokerError):
            return error.code
        if not error.definite:
            return KafkaErrorCode.REQUEST_TIMED_OUT
        if error.retriable or isinstance(error, SessionExpiredError | ConnectionClosedError):
            return KafkaErrorCode.BROKER_NOT_AVAILABLE
        return KafkaErrorCode.UNKNOWN_SERVER_ERROR

    def check_registered(self) -> None:
        """Raise BrokerNotAvailableError unless the broker is registered."""
        if not self.lifecycle.is_registered:
            raise BrokerNotAvailableError("the broker is not registered with zkserver right now")

    def check_connected(self) -> None:
        """Raise BrokerNotAvailableError unless the broker is registered and reaches zkserver."""
        self.check_registered()
        if self.zk.state is not SessionState.CONNECTED:
            raise BrokerNotAvailableError("zkserver is currently unreachable")

    def check_controller(self) -> None:
        """Raise BrokerError unless the broker is the controller and reaches zkserver."""
        self.check_registered()
        if not self.election.is_controller:
            raise NotControllerError(
                "this broker is not the controller: send the request to broker "
                f"{self.image.controller_id}"
            )
        self.check_connected()


def _is_fatal(error: Exception) -> bool:
    if isinstance(error, znodes.CorruptZnodeError):
        return False
    return isinstance(error, AssertionError | StorageError)
