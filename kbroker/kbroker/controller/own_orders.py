"""Reads the deletion orders for this broker from ZooKeeper, and removes those it has executed.

A deletion order is a znode with which the controller permits a broker to delete logs. The
controller writes it in the transaction that deletes the topic or removes the replica. The broker
reads the orders after the topics, so it has the order for every log that has just left its
metadata. The methods raise the errors of `ZkClient`.
"""

from collections.abc import Callable
from contextlib import suppress

from duolog.zk import WatchedEvent, ZkClient
from duolog_protocol.errors import NoNodeError, NotEmptyError

from ..metadata import znodes
from ..metadata.metadata_image import DeletionOrder, MetadataImage
from .pure.deletion_orders import carried_out, order_of
from .zk_calls import create_if_missing
from .znode_reader import in_parallel


class OwnOrders:
    """The deletion orders for this broker: the children of `znodes.orders_path`."""

    def __init__(
        self, zk: ZkClient, broker_id: Callable[[], int], watch: Callable[[WatchedEvent], None]
    ) -> None:
        self._zk = zk
        self._broker_id = broker_id
        self._watch = watch
        self._by_name: dict[str, DeletionOrder] = {}

    @property
    def current(self) -> tuple[DeletionOrder, ...]:
        """The orders that are not confirmed."""
        return tuple(self._by_name.values())

    async def read(self) -> None:
        """Read the orders, and watch for further ones."""
        path = znodes.orders_path(self._broker_id())
        try:
            names = await self._zk.get_children(path, watch=self._watch)
        except NoNodeError:
            await create_if_missing(self._zk, path, b"")
            names = await self._zk.get_children(path, watch=self._watch)
        self._by_name = {name: order for name in sorted(names) if (order := order_of(name))}

    def on_written(self, broker_id: int, name: str, order: DeletionOrder) -> None:
        """Note an order that this broker has written as the controller."""
        if broker_id == self._broker_id():
            self._by_name[name] = order

    async def confirm(self, applied: MetadataImage) -> None:
        """Remove the orders that the replicas have carried out with this image."""
        if not self._by_name:
            return
        done, parent = (
            {*carried_out(applied.orders, applied)},
            znodes.orders_path(self._broker_id()),
        )

        async def remove(name: str) -> None:
            with suppress(NoNodeError, NotEmptyError):
                await self._zk.delete(f"{parent}/{name}")
            del self._by_name[name]

        await in_parallel([name for name, each in self._by_name.items() if each in done], remove)
