"""Writes the controller's decisions to ZooKeeper, in transactions.

The module `controller.pure.planning` makes these decisions.

Each transaction checks the version of `/controller_epoch` and is sent only in the session in which
this broker was elected. A former controller therefore cannot change anything (KAFKA-6082).

If a change needs several transactions, they are ordered so that a new controller can complete the
change if this one fails in between. A topic is written before its partition states, and the request
to delete a topic is removed last. The znodes that permit brokers to delete logs (see the module
`order_writer`) are written in the same transaction that deletes the topic or removes the replicas.
"""

import asyncio
from collections.abc import Callable, Mapping, Sequence
from typing import Any, Final

from duolog.zk import Transaction, ZkClient
from duolog_protocol.errors import (
    BadVersionError,
    BrokerError,
    BrokerNotAvailableError,
    NodeExistsError,
    NoNodeError,
    NotEmptyError,
)
from duolog_runtime.logs import Logger

from ...metadata import znodes
from ...metadata.features import Features
from ...metadata.membership import MemberList
from ...metadata.metadata_image import Assignment, MetadataImage
from ..pure import planning as decide
from ..pure.absences import Absences
from ..pure.image_slices import Slice, part_of, slices
from ..pure.planned_moves import PlannedMoves
from ..pure.planning import StateChange, TopicPlan
from ..pure.reassignment import changed_topics, completions
from ..zk_calls import restore_parents
from ..znode_reader import ZnodeReader, in_parallel
from .order_writer import Addressed, OrderWriter

NO_VERSION: Final = -1
_DELETION_TRIES: Final = 5
_ELECTION_TRIES: Final = 10

Choice = Callable[[MetadataImage], list[StateChange]]


class ControllerLost(Exception):
    """Another broker has become the controller: a write found a newer `/controller_epoch`."""


class ZnodeWriter:
    """Writes znodes while this broker is the controller."""

    def __init__(self, zk: ZkClient, reader: ZnodeReader, log: Logger) -> None:
        self._zk = zk
        self._reader = reader
        self._log = log
        self.orders = OrderWriter(zk, log)
        self.on_written: Callable[[], None] = lambda: None
        """Called after each transaction that has succeeded."""
        self.controller_epoch = -1
        self.epoch_version = NO_VERSION
        """Version of `/controller_epoch` that every write requires."""
        self.session_id: int | None = None
        """Session in which this broker was elected. Writes are never sent in a later session."""
        self.defaults = decide.DEFAULT_RULES
        self.absences = Absences()
        self.moves = PlannedMoves()
        self._settled: MetadataImage | None = None
        """The last image in which no partition needed an election, with `_settled_defaults`."""
        self._settled_defaults: tuple[int, decide.ElectionRules, frozenset[int]] | None = None

    def begin_round(self) -> None:
        """Let this round reconsider the changes that were waiting for a handover."""
        if self.moves.begin_round():
            self._settled = None

    async def write_elections(self, image: MetadataImage) -> MetadataImage:
        """Update the leader and the ISR of every partition that needs it; end reassignments.

        Raises as `write_decided`.
        """
        defaults = self.controller_epoch, self.defaults, self.absences.gone
        if self._settled_defaults != defaults:
            self._settled_defaults, self._settled = defaults, None
        epoch, rules, gone = defaults
        image = await self.write_in_slices(
            image,
            lambda part: decide.elections(part, epoch, defaults=rules, gone=gone),
            self._settled,
        )
        self._settled = await self.write_in_slices(
            image, lambda part: completions(part, epoch, rules), self._settled
        )
        return self._settled

    async def write_in_slices(
        self, image: MetadataImage, choose: Choice, settled: MetadataImage | None = None
    ) -> MetadataImage:
        """Call `write_decided` for few partitions at a time; skip those that `settled` has too."""
        for partitions in slices(image, settled):
            image = await self.write_decided(image, choose, partitions)
            await asyncio.sleep(0)
        return image

    async def write_decided(
        self, image: MetadataImage, choose: Choice, only: Slice | None = None
    ) -> MetadataImage:
        """Write the states that `choose` returns for an image, and return the updated image.

        A change that replaces a healthy leader is left out until its handover is ready, so the
        caller must choose it again in later rounds (see the module `planned_moves`).

        Calls `choose` again with an updated image if other writes came first: the leader of a
        partition can change its ISR at any time. Raises ControllerLost, BrokerNotAvailableError.
        """
        for _ in range(_ELECTION_TRIES):
            is_outdated = False
            chosen = choose(part_of(image, only) if only else image)
            for batch in decide.batches(self.moves.admit(image, chosen, self.defaults)):
                try:
                    image = await self._write_states(image, batch)
                except BadVersionError:
                    is_outdated = True
                    image = await self._with_states_of(image, batch)
            if not is_outdated:
                return image
        raise BrokerNotAvailableError(
            f"leader election failed after {_ELECTION_TRIES} attempts because of concurrent "
            "partition state changes"
        )

    async def _with_states_of(
        self, image: MetadataImage, changes: Sequence[StateChange]
    ) -> MetadataImage:
        """Read the partitions of the changes again and return the updated image."""
        numbers: dict[str, list[int]] = {}
        for change in changes:
            numbers.setdefault(change.topic, []).append(change.partition)
        for name, each in numbers.items():
            topic = await self._reader.with_states(image.topics[name], each)
            image = decide.apply_topic(image, topic)
        return image

    async def _write_states(
        self, image: MetadataImage, changes: Sequence[StateChange]
    ) -> MetadataImage:
        """Write partition states in one transaction. Raises ControllerLost, BadVersionError."""
        orders = await self.orders.for_moves(changes, image)
        transaction = self._fenced()
        for change in changes:
            if change.expected_epoch == decide.NO_STATE:
                partition = znodes.partition_path(change.topic, change.partition)
                transaction.create(partition, b"")
                transaction.create(change.path, change.data, include_data=True)
            else:
                transaction.set_data(change.path, change.data, change.expected_epoch)
        for name, data in changed_topics(image, changes).items():
            transaction.set_data(znodes.topic_path(name), data)
        self.orders.add(transaction, orders)
        try:
            results = await self._commit_fenced(transaction)
        except NoNodeError:
            # A topic that another tool has created may have no parent znode for its states.
            for topic in {change.topic for change in changes}:
                await self._create_fenced(znodes.partitions_path(topic))
            results = await self._commit_fenced(transaction)
        except NodeExistsError:
            # Somebody has removed a state without its parent. This fails if the state exists.
            new = [x for x in changes if x.expected_epoch == decide.NO_STATE]
            paths = [znodes.partition_path(each.topic, each.partition) for each in new]
            stats = await self._reader.stats(paths)
            await self._delete_fenced([x for x, stat in zip(paths, stats, strict=True) if stat])
            results = await self._commit_fenced(transaction)
        self.orders.on_committed(orders, results)
        written: list[tuple[StateChange, int, int]] = []
        new_count = 0
        for at, change in enumerate(changes, 1):
            is_new = change.expected_epoch == decide.NO_STATE
            new_count += is_new
            stat = results[at + new_count][1] if is_new else results[at + new_count]
            written.append((change, stat.version, stat.mzxid))
            self._warn_if_unclean(image, change)
        self._log.info("leaders_elected", partitions=len(changes), new=new_count)
        return decide.apply_states(image, written)

    def _warn_if_unclean(self, image: MetadataImage, change: StateChange) -> None:
        before = image.topics[change.topic].partitions[change.partition]
        if change.unclean_epoch != before.unclean_epoch:
            self._log.warning(
                "unclean_leader_elected",
                topic=change.topic,
                partition=change.partition,
                leader_id=change.leader_id,
                leader_epoch=change.leader_epoch,
                previous_isr=before.isr,
                advice="acknowledged records may be missing: see `duolog aside list`",
            )

    async def remove_registration(self, broker_id: int) -> None:
        """Delete the registration of a dead broker, so that all brokers learn that it is dead.

        If it is alive, it registers again. Raises ControllerLost.
        """
        try:
            await self._commit_deletion([znodes.broker_path(broker_id)])
        except NoNodeError:
            return  # its session has ended

    async def write_features(self, image: MetadataImage, features: Features) -> MetadataImage:
        """Finalize feature levels, and return the updated image. Raises ControllerLost."""
        transaction, data = self._fenced(), znodes.encode_features(features)
        if await self._zk.exists(znodes.FEATURES) is None:
            transaction.create(znodes.FEATURES, data)
        transaction.set_data(znodes.FEATURES, data)
        stat = (await self._commit_fenced(transaction))[-1]
        self._log.info("features_finalized", **features._asdict())
        return image._replace(features=features, features_epoch=stat.mzxid)

    async def write_members(self, members: MemberList) -> None:
        """Store the members of the cluster. Raises ControllerLost."""
        transaction, data = self._fenced(), znodes.encode_members(members)
        if await self._zk.exists(znodes.MEMBERS) is None:
            transaction.create(znodes.MEMBERS, data)
        else:
            transaction.set_data(znodes.MEMBERS, data)
        await self._commit_fenced(transaction)

    async def write_topic(self, plan: TopicPlan) -> int:
        """Write a new topic and its settings in one transaction, and return its zxid.

        `write_elections` then writes the partition states. Raises NodeExistsError, ControllerLost.
        """
        await self._drop_stale_config(plan.name)
        transaction = self._fenced()
        transaction.create(znodes.topic_config_path(plan.name), plan.config_data)
        transaction.create(znodes.topic_path(plan.name), plan.topic_data)
        transaction.create(znodes.partitions_path(plan.name), b"")
        transaction.set_data(znodes.TOPICS, b"")  # see `isr_writer`
        try:
            return int((await self._commit_fenced(transaction))[-1].mzxid)
        except NoNodeError:
            await restore_parents(self._zk)
            return int((await self._commit_fenced(transaction))[-1].mzxid)

    async def write_partitions(
        self, topic: str, topic_id: str, assignments: Mapping[int, Assignment], version: int
    ) -> None:
        """Replace the assignment of a topic if its znode has this version.

        `write_elections` then writes the states of new partitions. Raises BadVersionError,
        NoNodeError, ControllerLost.
        """
        transaction = self._fenced()
        transaction.set_data(
            znodes.topic_path(topic), znodes.encode_assignments(topic_id, assignments), version
        )
        await self._commit_fenced(transaction)

    async def _drop_stale_config(self, name: str) -> None:
        """Delete settings that remain from an interrupted deletion of a topic with this name.

        Raises NodeExistsError if the topic exists.
        """
        if await self._zk.exists(znodes.topic_path(name)) is not None:
            raise NodeExistsError(f"{znodes.topic_path(name)} exists")
        config = znodes.topic_config_path(name)
        if await self._zk.exists(config) is not None:
            await self._delete_fenced([config])

    async def request_deletion(self, name: str, topic_id: str) -> None:
        """Write the request to delete a topic. After a crash, the next controller continues.

        Raises ControllerLost.
        """
        path, data = znodes.delete_topic_path(name), znodes.encode_deletion(topic_id)
        try:
            await self._create_fenced(path, data)
        except NoNodeError:
            await restore_parents(self._zk)
            await self._create_fenced(path, data)

    async def discard_deletion(self, name: str, reason: str) -> None:
        """Remove a request to delete a topic, and keep the topic. Raises ControllerLost."""
        await self._delete_fenced(await self._subtree(znodes.delete_topic_path(name)))
        self._log.warning("deletion_refused", topic=name, reason=reason)

    async def finish_deletion(self, name: str, image: MetadataImage) -> None:
        """Delete a topic's znodes, and the request last, so that a restart repeats the deletion.

        Every write checks the controller epoch, because the next controller may already have
        deleted the topic and created it again. Raises ControllerLost.
        """
        orders: list[Addressed] = []
        if topic := image.topics.get(name):
            replicas = {each for state in topic.partitions.values() for each in state.replicas}
            orders = await self.orders.for_topic(topic.topic_id, replicas, image)
        await self._delete_states(name)
        for _ in range(_DELETION_TRIES):
            doomed = await self._subtree(znodes.topic_path(name))
            doomed += await self._subtree(znodes.topic_config_path(name))
            doomed += await self._subtree(znodes.delete_topic_path(name))
            try:
                await self._delete_fenced(doomed, znodes.topic_path(name), orders)
                break
            except NoNodeError, NotEmptyError:
                continue  # another client has changed the znodes: read them again
        else:
            raise BrokerError(
                f"topic {name!r} could not be deleted: another client keeps changing its znodes"
            )
        self._log.info("topic_deleted", topic=name)

    async def _delete_states(self, name: str) -> None:
        """Delete most znodes of a topic in few transactions, without reading each partition."""
        await self._commit_fenced(self._fenced())
        try:
            numbers: list[str] = await self._zk.get_children(znodes.partitions_path(name))
        except NoNodeError:
            return
        try:
            for batch in decide.deletion_batches(name, sorted(numbers)):
                await self._commit_deletion(batch)
        except NoNodeError, NotEmptyError:
            return  # unexpected znodes: `finish_deletion` deletes the rest after reading it

    async def _subtree(self, path: str) -> list[str]:
        """Return the paths of a znode and all its descendants, children first; [] if missing."""
        if await self._zk.exists(path) is None:
            return []
        levels = [[path]]
        while levels[-1]:
            names = await in_parallel(levels[-1], self._children)
            levels.append(
                [
                    f"{parent}/{name}"
                    for parent, found in zip(levels[-1], names, strict=True)
                    for name in found
                ]
            )
        return [each for level in reversed(levels) for each in level]

    async def _children(self, path: str) -> list[str]:
        try:
            names: list[str] = await self._zk.get_children(path)
        except NoNodeError:
            return []
        return names

    async def _delete_fenced(
        self, paths: Sequence[str], topic_path: str = "", orders: Sequence[Addressed] = ()
    ) -> None:
        """Delete znodes. The transaction that deletes `topic_path` also stores the orders."""
        longest = max(map(len, paths), default=0)
        if longest + decide.MULTI_OP_BYTES > decide.MULTI_BYTES:
            raise BrokerError(
                f"a znode path of {longest} characters is too long to delete in a transaction"
            )
        for batch in decide.path_batches(paths):
            await self._commit_deletion(batch, orders if topic_path in batch else ())

    async def _commit_deletion(
        self, paths: Sequence[str], orders: Sequence[Addressed] = ()
    ) -> None:
        transaction = self._fenced()
        for path in paths:
            transaction.delete(path)
        self.orders.add(transaction, orders)
        self.orders.on_committed(orders, await self._commit_fenced(transaction))

    async def _create_fenced(self, path: str, data: bytes = b"") -> None:
        """Create a znode if it does not exist. Its parent must exist."""
        try:
            await self._commit_fenced(self._fenced().create(path, data))
        except NodeExistsError:
            return

    def _fenced(self) -> Transaction:
        """Start a transaction that fails if this broker is not the controller any more."""
        transaction = self._zk.transaction()
        transaction.check(znodes.CONTROLLER_EPOCH, self.epoch_version)
        return transaction

    async def _commit_fenced(self, transaction: Transaction) -> list[Any]:
        try:
            results = await transaction.commit(session_id=self.session_id)
        except BadVersionError as error:
            if error is error.results[0]:
                raise ControllerLost from None
            raise
        self.on_written()
        return results
