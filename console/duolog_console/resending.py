"""The console's API for Resend, which copies the records of a list step by step.

Each step has its own plan. The page first takes all steps without writing, to count the records and
collect the warnings. A step that writes stores receipts, so repeating it is harmless.
"""

from __future__ import annotations

from typing import Any, Final

from aiohttp import web

from duolog_cluster.operations.own_state import losses_of_writing
from duolog_cluster.operations.plans import ChangePlan
from duolog_cluster.operations.records.copy_planner import CopyPlanner, CopyTally, read_facts
from duolog_cluster.operations.records.copy_routes import CopyOptions
from duolog_cluster.operations.records.copying import copier_of
from duolog_cluster.operations.records.scan import PARTITIONS_PER_STEP, Query, Scan
from duolog_cluster.operations.records.selection import Selection
from duolog_registry.schemas import Json

from .calls import Call, Handler
from .records import rows_of, start_ms_of, unread_of, view_of

_RECORDS_PER_STEP: Final = 2000
_TIMEOUTS: Final = {
    "request_timeout_ms": 10_000,
    "delivery_timeout_ms": 15_000,
    "max_block_ms": 5_000,
}


async def _options_of(call: Call) -> CopyOptions:
    is_to_origin = bool(call.get("toOrigin", str))
    if is_to_origin and call.get("to", str):
        text = "Either enter a topic, or return the dead letters to their own topics"
        raise web.HTTPBadRequest(text=text)

    return CopyOptions(
        None if is_to_origin else (await call.topic("to")).name,
        keeps_partitions=is_to_origin,
        keeps_timestamps=False,
        repeats=bool(call.get("again", str)),
        is_continued=call.number("sent", 0) > 0,
        can_merge=False,
    )


async def _step(call: Call, *, may_write: bool) -> Json:
    """Plan the next records of a list, the oldest first, and send them.

    If the plan has a warning that the request doesn't list as `accepted`, the step sends nothing.
    """
    source = (await call.topic()).name
    options = await _options_of(call)
    selection = Selection(call.schemas.serde, call.child, await view_of(call, 0))
    query = Query(
        source, limit=_RECORDS_PER_STEP, start_ms=start_ms_of(call), is_committed_only=True
    )
    scan = Scan(call.brokers, selection, query)

    # A merge of more partitions than one step can read would fetch each batch many times.
    ranges = unread_of(call)
    matches, unread = await scan.step(ranges[:PARTITIONS_PER_STEP])
    unread = ranges[PARTITIONS_PER_STEP:] + unread
    records = [match.record for match in matches]

    planner = CopyPlanner(call.brokers, await read_facts(call.brokers, source), options)
    await planner.start()
    await planner.add(records)
    plan, tally = await planner.plan(scan.reader.codecs), planner.tally
    accepted = {tuple(row) for row in call.rows("accepted", str, str)}
    is_held = may_write and any((x.kind, x.topic) not in accepted for x in plan.warnings)

    if may_write:
        losses = [loss for name in planner.targets for loss in losses_of_writing(name)]
        await call.apply(ChangePlan(losses=losses))
    if is_held:
        tally, unread = CopyTally(), unread_of(call)
    elif may_write and tally.count:
        async with copier_of(planner, plan.codec, call.client | _TIMEOUTS) as copier:
            await copier.send(records)
            await copier.flush()
        tally = copier.tally

    notes = list(selection.notes)
    if tally.without_origin_count:
        notes.append("Records without an origin are left out.")
    notes += [f"Records for the missing topic {x} are left out." for x in tally.missing_origins]
    return {
        "count": tally.count,
        "skipped": tally.earlier_count,
        "unread": rows_of(unread),
        "notes": notes,
        "warnings": [warning._asdict() for warning in plan.warnings],
        "isHeld": is_held,
    }


async def _preview(call: Call) -> Any:
    return await _step(call, may_write=False)


async def _resend(call: Call) -> Any:
    return await _step(call, may_write=True)


READS: Final[dict[str, Handler]] = {"topic/resend/preview": _preview}
WRITES: Final[dict[str, Handler]] = {"topic/resend": _resend}
