"""Ends a command's range of records at an open transaction, and says so, instead of waiting."""

from duolog.admin.batches import TIMEOUT_MS, Brokers
from duolog.reading.ranges import Offsets, find_open_transactions

from ..common.notices import say


async def readable_ends(brokers: Brokers, ends: Offsets, remedy: str = "") -> Offsets:
    """Return the offsets before these ends up to which the records are decided. Raises Error."""
    open_starts = await find_open_transactions(brokers.cluster, ends, TIMEOUT_MS)
    for tp, offset in open_starts.items():
        where = f"{tp.topic}-{tp.partition}"
        say(f"{where} can only be read up to an open transaction at offset {offset}{remedy}")
    return ends | open_starts
