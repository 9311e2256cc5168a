"""Finds open transactions that no coordinator will end (KIP-664).

An unclean election leaves one behind if the new leader has the transaction's records, but not its
commit or abort marker.
"""

import contextlib
from collections.abc import Sequence
from typing import Final

from duolog import Admin, TopicPartition
from duolog.admin.transactions import OPEN_STATES
from duolog.values import TransactionDescription
from duolog_protocol.errors import TransactionalIdNotFoundError

from .state import HangingTransaction

_ANY_ID: Final = "duolog-health-check"


async def find_hanging(
    admin: Admin, partitions: Sequence[TopicPartition], timeout: float
) -> list[HangingTransaction]:
    """Return the hanging transactions of these partitions. Raises Error.

    Raises AuthorizationError if the user may not see the transactions of others.
    """
    found = await _open(admin, partitions, timeout)
    for _ in range(2):  # no broker lists a transaction while its coordinator changes
        if found := await _without_owner(admin, found, timeout):
            # A transaction may have ended since the first request.
            found &= await _open(admin, sorted({each.partition for each in found}), timeout)
    if found:  # the list of transactions silently omits the forbidden ones
        with contextlib.suppress(TransactionalIdNotFoundError):
            await admin.describe_transactions(_ANY_ID, timeout=timeout)
    return sorted(found)


async def find_blockers(
    admin: Admin, partitions: Sequence[TopicPartition], timeout: float
) -> dict[TopicPartition, TransactionDescription]:
    """Return the oldest open transaction of each partition, if it has an id. Raises Error."""
    open_transactions = sorted(await _open(admin, partitions, timeout), reverse=True)
    oldest = {each.partition: each.producer_id for each in open_transactions}
    owners = {each.producer_id: each for each in await _owners(admin, {*oldest.values()}, timeout)}
    known = {tp: owners[producer_id] for tp, producer_id in oldest.items() if producer_id in owners}
    return {tp: owner for tp, owner in known.items() if tp in owner.partitions}


async def _owners(admin: Admin, ids: set[int], timeout: float) -> list[TransactionDescription]:
    if not ids:
        return []
    listed = await admin.list_transactions(states=OPEN_STATES, producer_ids=ids, timeout=timeout)
    return await admin.describe_transactions([x.transactional_id for x in listed], timeout=timeout)


async def _open(
    admin: Admin, partitions: Sequence[TopicPartition], timeout: float
) -> set[HangingTransaction]:
    producers = await admin.describe_producers(partitions, timeout=timeout)
    return {
        HangingTransaction(tp, each.transaction_start_offset, each.producer_id)
        for tp, states in producers.items()
        for each in states
        if each.transaction_start_offset is not None
    }


async def _without_owner(
    admin: Admin, found: set[HangingTransaction], timeout: float
) -> set[HangingTransaction]:
    described = await _owners(admin, {each.producer_id for each in found}, timeout)
    owned = {(tp, each.producer_id) for each in described for tp in each.partitions}
    return {each for each in found if (each.partition, each.producer_id) not in owned}
