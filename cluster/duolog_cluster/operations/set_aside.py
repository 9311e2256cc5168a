"""Lists, reads and deletes the records that brokers have removed from logs but kept on disk."""

from collections.abc import AsyncIterator, Container

from duolog.admin.calls import AdminCalls
from duolog_protocol.batches.batch_headers import TRANSACTIONAL_BIT, BatchHeader, iter_headers
from duolog_protocol.batches.markers import decode_marker
from duolog_protocol.batches.record_decoding import Record, decode_records
from duolog_protocol.broker import set_aside_messages as m


async def list_copies(calls: AdminCalls, broker_id: int, timeout: float) -> list[m.SetAsideCopy]:
    """Return the copies of one broker. `timeout` limits each request, in seconds."""
    found: list[m.SetAsideCopy] = []
    while True:
        request = m.ListSetAsideRequest(after=found[-1].name if found else "")
        response = await calls.node(broker_id, m.LIST_SET_ASIDE, request, timeout)
        found += response.copies
        if len(response.copies) < m.MAX_LISTED:
            return found


async def _batches(
    calls: AdminCalls, broker_id: int, copy: m.SetAsideCopy, timeout: float
) -> AsyncIterator[tuple[bytes, int, BatchHeader]]:
    segment = position = 0
    while segment >= 0:
        request = m.ReadSetAsideRequest(copy.name, segment, position)
        page = await calls.node(broker_id, m.READ_SET_ASIDE, request, timeout)
        segment, position = page.segment, page.position
        for at, header in iter_headers(page.records):
            yield page.records, at, header


async def first_epoch(
    calls: AdminCalls, broker_id: int, copy: m.SetAsideCopy, timeout: float
) -> int:
    """Return the leader epoch of the first valid batch of a copy; -1 if it has none."""
    async for _, _, header in _batches(calls, broker_id, copy, timeout):
        return header.leader_epoch
    return -1


async def uncommitted_batches(
    calls: AdminCalls, broker_id: int, copy: m.SetAsideCopy, timeout: float
) -> set[int]:
    """Return the base offsets of the batches whose transactions the copy does not commit."""
    aborted: set[int] = set()
    unfinished: dict[int, list[int]] = {}
    async for data, at, header in _batches(calls, broker_id, copy, timeout):
        if (marker := decode_marker(data, at, header)) is not None:
            offsets = unfinished.pop(header.producer_id, ())
            aborted.update(() if marker.is_committed else offsets)
        elif header.attributes & TRANSACTIONAL_BIT and not header.is_control:
            unfinished.setdefault(header.producer_id, []).append(header.base_offset)
    return aborted.union(*unfinished.values())


async def read_copy(
    calls: AdminCalls,
    broker_id: int,
    copy: m.SetAsideCopy,
    timeout: float,
    skipped: Container[int] = (),
) -> AsyncIterator[Record]:
    """Yield the records of a copy, also those of aborted transactions, but no invalid batch.

    `skipped` has the base offsets of batches to leave out.
    """
    async for data, at, header in _batches(calls, broker_id, copy, timeout):
        if header.base_offset in skipped:
            continue
        # The broker leaves out deleted batches. Those of a misnamed segment can have any offset.
        start = copy.start_offset if copy.start_offset < header.next_offset else 0
        for record in decode_records(
            data, at, topic=copy.topic, partition=copy.partition, start_offset=start
        ):
            yield record


async def delete_copy(calls: AdminCalls, broker_id: int, name: str, timeout: float) -> None:
    """Delete a copy for good."""
    await calls.node(broker_id, m.DELETE_SET_ASIDE, m.DeleteSetAsideRequest(name), timeout)
