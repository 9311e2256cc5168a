"""The public calls of a `Producer` for transactions; `transactions.py` carries them out."""

from __future__ import annotations

from collections.abc import Mapping
from contextlib import AbstractAsyncContextManager
from typing import TYPE_CHECKING

from duolog_protocol.errors import ConnectionClosedError
from duolog_protocol.types import TopicPartition

from ..arguments import committed_offsets, one_name
from ..errors import IllegalOperationError
from ..values import OffsetAndMetadata

if TYPE_CHECKING:
    from ..brokers.cluster_client import ClusterClient
    from ..consumer.consumer import Consumer
    from ..consumer.group_member import GroupMember
    from .transactions import Transactions


class ProducerTransactions:
    """The transactional methods of a producer. `Producer` sets the attributes.

    Each `timeout` is in seconds; the default is `max_block_ms`.
    """

    _cluster: ClusterClient
    _max_block_ms: int
    _started: bool
    _stopping: bool
    _transactions: Transactions | None
    """Set by `start` if the producer has a transactional id."""

    def transaction(
        self, consumer: Consumer | None = None, *, timeout: float | None = None
    ) -> AbstractAsyncContextManager[None]:
        """Return a block for `async with` that commits at its end and aborts on an exception.

        With `consumer`, the commit begins with `send_offsets(consumer)`, and after any abort the
        consumer returns the same records again. `timeout` limits each wait at the start and the end
        of the block. Raises the errors of `commit_transaction`; no transaction stays open.
        """
        member = None if consumer is None else _member_of(consumer)
        return self._running().block(member, self._limit_ms(timeout))

    async def begin_transaction(self, timeout: float | None = None) -> None:
        """Open a transaction. Raises IllegalOperationError if one is open.

        Waits if the previous transaction is still ending after a timeout or a cancellation.
        """
        await self._running().begin(self._limit_ms(timeout))

    async def commit_transaction(self, timeout: float | None = None) -> None:
        """Deliver all records of the transaction and commit it.

        After ProducerFencedError, stop the producer. After RequestTimeoutError or a cancellation
        the commit may still succeed: call this method again. After TransactionAbortedError, or the
        error of a record that the broker refuses, call `abort_transaction`.
        """
        await self._running().commit(self._limit_ms(timeout))

    async def abort_transaction(self, timeout: float | None = None) -> None:
        """Abort the transaction. Records without a result fail with TransactionAbortedError.

        The abort continues after RequestTimeoutError or a cancellation. Raises
        IllegalOperationError if the commit was sent already, and ProducerFencedError.
        """
        await self._running().abort(self._limit_ms(timeout))

    async def send_offsets(self, consumer: Consumer, timeout: float | None = None) -> None:
        """Commit the positions of a consumer if the transaction commits.

        The transaction must have processed all records that the consumer has returned. If it aborts
        after this call, the consumer returns them again. Raises TransactionAbortedError if the
        group may have given some of them to another member (KIP-447).
        """
        await self._running().send_positions(_member_of(consumer), self._limit_ms(timeout))

    async def send_offsets_to_transaction(
        self,
        offsets: Mapping[TopicPartition, int | tuple[int, str] | OffsetAndMetadata],
        group_id: str,
        timeout: float | None = None,
    ) -> None:
        """Commit offsets of a group if the transaction commits; see `Consumer.commit` for the form.

        The group does not check who owns the partitions. Use `send_offsets` if it assigns them.
        """
        from ..consumer.group_member import GroupOffsets

        if not one_name("group_id", group_id):
            raise ValueError("group_id must not be empty")
        wanted = GroupOffsets(group_id, committed_offsets(offsets))
        await self._running().send_offsets(wanted, self._limit_ms(timeout))

    def _running(self) -> Transactions:
        self._check()
        if self._transactions is None:
            raise IllegalOperationError("transactions need a producer with a transactional_id")
        return self._transactions

    def _limit_ms(self, timeout: float | None) -> int:
        return self._max_block_ms if timeout is None else round(timeout * 1000)

    def _check(self) -> None:
        if self._stopping or not self._started:
            raise ConnectionClosedError(
                "the producer was stopped" if self._stopping else "the producer was not started"
            )
        self._cluster.check()


def _member_of(consumer: Consumer) -> GroupMember:
    from ..consumer.consumer import Consumer

    if not isinstance(consumer, Consumer):
        raise TypeError(f"consumer must be a Consumer, got {type(consumer).__name__} {consumer!r}")
    return consumer._transaction_member()
