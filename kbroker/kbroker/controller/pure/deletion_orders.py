"""Decides whether a broker deletes or keeps a log that the metadata no longer assigns to it.

A broker never deletes a log only because its assignment is missing. The assignment is missing after
a topic was deleted, but also in three other cases: somebody has removed a znode, ZooKeeper was
restored from a backup, or the broker was started with the wrong disk volume. The broker cannot tell
these cases apart.

The controller therefore writes an explicit *deletion order*, which is a znode that tells one broker
to delete a log. It writes the order in the same ZooKeeper transaction that deletes a topic or
completes a reassignment. The broker deletes the log, and then removes that znode.

If an unassigned log has records and no deletion order, the broker *sets it aside*: it renames the
log's directory, and keeps it for an operator. This module does no I/O.
"""

import re
from collections.abc import Collection
from enum import Enum, auto
from typing import Final

from duolog_protocol.tuples import NamedTuple

from ...metadata.metadata_image import DeletionOrder, MetadataImage, PartitionImage, TopicImage

MAX_ORDERS: Final = 5_000
"""Maximum number of orders that wait for one broker. The controller removes the oldest ones."""
_NAME: Final = re.compile(
    r"topic\.([\w-]{22})\.-?\d+|move\.([\w-]{22})\.(\d{1,10})\.(\d{1,10})\.([\w-]+)\.-?\d+",
    re.ASCII,
)


def name_prefix(order: DeletionOrder) -> str:
    """Return the name of an order's znode, before the sequence number that zkserver appends."""
    if order.partition < 0:
        return f"topic.{order.topic_id}."
    return "move.{}.{}.{}.{}.".format(*order)


def order_of(name: str) -> DeletionOrder | None:
    """Return the order with this name of its znode; None if the name is invalid."""
    if (parts := _NAME.fullmatch(name)) is None:
        return None
    deleted_id, topic_id, partition, epoch, directory_id = parts.groups()
    if deleted_id:
        return DeletionOrder(deleted_id)
    return DeletionOrder(topic_id, int(partition), int(epoch), directory_id)


def deletion_refusal(
    requested_id: str | None, topic: TopicImage | None, *, is_enabled: bool
) -> str | None:
    """Return why the controller must not follow a request in zkserver to delete a topic.

    A request with a topic id continues a DeleteTopics request, which a controller has accepted.
    """
    if requested_id is None:
        return None if is_enabled else "delete.topic.enable is false"
    if topic is not None and topic.topic_id != requested_id:
        return f"the request specifies topic id {requested_id}, but the topic has a different id"
    return None


def carried_out(orders: Collection[DeletionOrder], image: MetadataImage) -> list[DeletionOrder]:
    """Return the orders that a broker has carried out once its replicas have this image.

    The others are newer than the image, in which their logs are still assigned.
    """
    topics = {topic.topic_id: topic for topic in image.topics.values()}

    def is_done(order: DeletionOrder) -> bool:
        topic = topics.get(order.topic_id)
        if topic is None:
            return True
        state = topic.partitions.get(order.partition)
        return state is not None and state.leader_epoch >= order.leader_epoch

    return list(filter(is_done, orders))


class UnassignedLog(NamedTuple):
    """What a broker knows about a log that is not assigned to it."""

    topic_id: str | None
    partition: int
    directory_id: str
    """The data directory that the log names as its own; empty if it names none."""
    has_records: bool
    start_offset: int
    last_epoch: int
    """A leader epoch whose history the log is known to follow; -1 if there is none."""
    is_disputed: bool = False
    """A leader has lacked records of this log."""


class Fate(Enum):
    """Whether an unassigned log is deleted or set aside, and why."""

    DELETE_WITH_TOPIC = auto()
    DELETE_AFTER_MOVE = auto()
    DELETE_EMPTY = auto()
    KEEP_DROPPED = auto()
    """It has moved away, but the partition may have continued without some of its records."""
    KEEP_UNASSIGNED = auto()
    """Nobody has ordered its deletion."""
    KEEP_STRAY = auto()
    """There is no order, but the controller may be of a release that records none."""


def fate_of(
    log: UnassignedLog,
    state: PartitionImage | None,
    orders: Collection[DeletionOrder],
    *,
    are_orders_recorded: bool,
    is_metadata_older: bool,
) -> Fate:
    """Decide whether to delete or keep a log that is no longer assigned to this broker.

    A missing assignment can be an accident, so records are deleted only on one of the `orders`,
    which the controller writes when it deletes a topic or moves a replica away.
    `are_orders_recorded` is false while the controller may be of a release that writes none. Each
    KEEP result sets the log aside for an operator, and they differ only in the reason.

    `state` is that of the log's partition, if its topic id still exists. `is_metadata_older` means
    that zkserver was restored from a backup, so its reassignments say nothing about this log.
    """
    # An order without a partition covers the whole topic.
    topic_orders = [order for order in orders if order.topic_id == log.topic_id]
    if any(order.partition < 0 for order in topic_orders):
        return Fate.DELETE_WITH_TOPIC

    # An order from a reassignment covers only the data directory that it names, and only a log from
    # before that move: the other replicas are known to have just the earlier records.
    is_moved = any(
        (order.partition, order.directory_id) == (log.partition, log.directory_id)
        and log.last_epoch < order.leader_epoch
        for order in topic_orders
    )
    if is_moved and state is not None and not is_metadata_older:
        # This log may hold the last copy of some records: a leader was seen to lack them, an
        # unclean election has happened since, or an elected log had lost its oldest records.
        may_be_last_copy = (
            log.is_disputed
            or log.last_epoch < state.unclean_epoch
            or log.start_offset < state.lost_below
        )
        return Fate.KEEP_DROPPED if may_be_last_copy and log.has_records else Fate.DELETE_AFTER_MOVE

    # No order applies, so any records are kept. A "stray" log was probably dropped on purpose, by a
    # controller that writes no orders; an "unassigned" one has no such explanation.
    if not log.has_records:
        return Fate.DELETE_EMPTY
    return Fate.KEEP_UNASSIGNED if are_orders_recorded or is_metadata_older else Fate.KEEP_STRAY
