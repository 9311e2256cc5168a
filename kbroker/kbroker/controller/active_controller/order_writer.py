"""Writes the controller's deletion orders: znodes that each permit one broker to delete logs.

A broker never deletes a log only because the metadata lacks it. This module adds the orders to the
ZooKeeper transaction that deletes a topic or completes a reassignment.

The methods raise the errors of `ZkClient`.
"""

from collections.abc import Callable, Iterable, Sequence
from contextlib import suppress
from typing import Any, Final

from duolog.zk import Transaction, ZkClient
from duolog_protocol.errors import NodeExistsError, NoNodeError
from duolog_runtime.logs import Logger

from ...metadata import znodes
from ...metadata.metadata_image import DeletionOrder, MetadataImage
from ..pure import deletion_orders
from ..pure.planning import StateChange
from ..znode_reader import in_parallel

MAX_FORMER_BROKERS: Final = 32
"""Maximum number of stopped brokers without a replica that get the order to delete a topic."""
Addressed = tuple[int, DeletionOrder]
"""An order with the id of its broker."""


class OrderWriter:
    """Creates deletion orders, and adds them to transactions.

    `on_written` gets the broker id, the name and the content of each order that is stored.
    """

    def __init__(self, zk: ZkClient, log: Logger) -> None:
        self._zk = zk
        self._log = log
        self.on_written: Callable[[int, str, DeletionOrder], None] = lambda *_: None

    async def for_topic(
        self, topic_id: str, replicas: Iterable[int], image: MetadataImage
    ) -> list[Addressed]:
        """Return the orders to delete a topic. Any broker can have a copy of its records."""
        ids, names = {*replicas, *image.brokers}, []
        with suppress(NoNodeError):
            names = await self._zk.get_children(znodes.ORDERS)
        former = sorted({int(x) for x in names if x.isascii() and x.isdecimal()} - ids)
        ids.update(former[-MAX_FORMER_BROKERS:])
        await in_parallel(sorted(ids), self._make_room)
        return [(each, DeletionOrder(topic_id)) for each in sorted(ids)]

    async def for_moves(
        self, changes: Sequence[StateChange], image: MetadataImage
    ) -> list[Addressed]:
        """Return the orders for the replicas that leave. An unknown directory gets none."""
        ids = sorted({each for change in changes for each in change.released})
        directories = dict(zip(ids, await in_parallel(ids, self._directory_id), strict=True))
        await in_parallel(ids, self._make_room)
        return [
            (
                each,
                DeletionOrder(
                    image.topics[x.topic].topic_id, x.partition, x.leader_epoch, directory
                ),
            )
            for x in changes
            for each in x.released
            if (directory := directories[each])
        ]

    def add(self, transaction: Transaction, addressed: Sequence[Addressed]) -> None:
        """Add orders as the last operations of a transaction."""
        for broker_id, order in addressed:
            path = f"{znodes.orders_path(broker_id)}/{deletion_orders.name_prefix(order)}"
            transaction.create(path, b"", sequence=True)

    def on_committed(self, addressed: Sequence[Addressed], results: Sequence[Any]) -> None:
        """Report the orders of a transaction that has succeeded."""
        paths = results[len(results) - len(addressed) :]
        for (broker_id, order), path in zip(addressed, paths, strict=True):
            self.on_written(broker_id, path.rpartition("/")[2], order)

    async def _directory_id(self, broker_id: int) -> str:
        try:
            data, _ = await self._zk.get(znodes.run_path(broker_id))
            return znodes.decode_directory_id(broker_id, data)
        except NoNodeError, znodes.CorruptZnodeError:
            return ""

    async def _make_room(self, broker_id: int) -> None:
        """Create the parent of a broker's orders, or remove the oldest tenth if it is full."""
        path = znodes.orders_path(broker_id)
        stat = await self._zk.exists(path)
        if stat is None:
            with suppress(NodeExistsError):
                await self._zk.create(path, b"", makepath=True)
        elif stat.num_children >= deletion_orders.MAX_ORDERS:
            names = sorted(await self._zk.get_children(path), key=lambda x: x.rpartition(".")[2])
            oldest = names[: len(names) - deletion_orders.MAX_ORDERS * 9 // 10]
            await in_parallel([f"{path}/{each}" for each in oldest], self._remove)
            self._log.warning("orders_discarded", broker_id=broker_id, count=len(oldest))

    async def _remove(self, path: str) -> None:
        with suppress(NoNodeError):
            await self._zk.delete(path)
