"""Streams the Kafka records that a user has listed or searched for to the browser, as a download.

The file is in JSON Lines or CSV.

The console identifies a login session by an HTTP header, which a browser cannot add to a download.
The web page therefore first asks for a one-time ticket, and puts the ticket into the URL of the
download. The page also uses the ticket to ask for the progress of the export.
"""

import asyncio
import codecs
import contextlib
import secrets
import time
from collections.abc import Callable, Iterable, Sequence
from datetime import datetime, timedelta
from typing import Any, Final

from aiohttp import web

from duolog import Error
from duolog_cluster.operations.records.record_lines import lines_of
from duolog_cluster.operations.records.scan import Query, Scan
from duolog_cluster.operations.records.selection import (
    HeaderText,
    Matches,
    View,
    header_texts,
    names_schema,
)
from duolog_cluster.operations.records.tables import once_each
from duolog_cluster.operations.records.windows import Unread
from duolog_protocol.broker.offset_gaps import count_between
from duolog_registry.schemas import Json

from .calls import Call
from .records import FULL_LENGTH, ranges_of, start_ms_of, view_of

_SEPARATORS: Final = {"jsonl": "", "csv": ",", "csv-semicolon": ";"}
_MAX_ACTIVE: Final = 4
_MAX_NOTES: Final = 5
_MAX_DIGITS: Final = 15
_TICKET_SECONDS: Final = 60
"""Time in which a download must start, and for which the result of an export remains."""
_STALL_SECONDS: Final = 600
_TITLES: Final = ("partition", "offset", "time", "key", "value", "headers", "transaction")
_UNCOMMITTED: Final = frozenset({"aborted", "unstable"})
_EPOCH: Final = datetime.fromisoformat("1970-01-01")


class Export:
    """One export. Its `state` goes from waiting to running, then to its result.

    The results are done, partial (the file lacks unavailable records), cancelled and failed.
    """

    def __init__(self, token: str, query: Query, view: View, ranges: Json, call: Call) -> None:
        self.token, self.query, self.view = token, query, view
        self._kind = call.text("as")
        self._cluster_id = call.monitor.reader.layout.cluster.cluster_id
        self._is_committed_only = not call.get("uncommitted", str)
        self._unread = [Unread(*each) for each in ranges["unread"]]
        self._gaps: dict[int, list[range]] = {}
        for partition, start, end in ranges["gaps"]:
            self._gaps.setdefault(partition, []).append(range(start, end))
        self._total = self._remaining()
        self._notes = dict.fromkeys(ranges["notes"])
        self._lacks_partitions = bool(ranges["missing"])
        self._count = self._left_out = self._size_bytes = 0
        self._request: web.Request | None = None
        self.state, self._error, self.changed_at = "waiting", "", time.monotonic()

    def _remaining(self) -> int:
        return sum(
            count_between(x.start, x.end, self._gaps.get(x.partition, ())) for x in self._unread
        )

    def progress(self) -> Json:
        """Return what the page shows."""
        notes = list(self._notes)
        if len(notes) > _MAX_NOTES:
            notes[_MAX_NOTES:] = [f"Further notes: {len(notes) - _MAX_NOTES}."]
        return {
            "state": self.state,
            "error": self._error,
            "total": self._total,
            "examined": self._total - self._remaining(),
            "count": self._count,
            "leftOut": self._left_out,
            "size": self._size_bytes,
            "notes": notes,
        }

    def end(self, state: str, error: str = "") -> None:
        """End the export, unless it has ended. A browser discards a download that is cut off."""
        if self.state in ("waiting", "running"):
            self.state, self._error, self.changed_at = state, error, time.monotonic()
            if state in ("cancelled", "failed") and self._request and self._request.transport:
                self._request.transport.abort()
            self._request = None

    async def write(
        self, request: web.Request, scan: Scan, is_logged_in: Callable[[], bool]
    ) -> web.StreamResponse:
        """Answer the request of the download."""
        extension = self._kind.partition("-")[0]
        response = web.StreamResponse()
        response.content_type = "text/csv" if extension == "csv" else "application/x-ndjson"
        name = f"{self.query.topic}.{extension}"  # names of topics need no escapes
        response.headers["Content-Disposition"] = f'attachment; filename="{name}"'
        self._request = request

        async def send(data: bytes) -> None:
            if not request.transport or request.transport.is_closing() or not is_logged_in():
                raise ConnectionResetError
            async with asyncio.timeout(_STALL_SECONDS):
                await response.write(data)
            self._size_bytes += len(data)

        try:
            await response.prepare(request)
            if extension == "csv":
                titles = [*_TITLES, *_cells(self.view.columns)]
                await send(codecs.BOM_UTF8 + self._csv([[title] for title in titles]))
            async with contextlib.aclosing(scan.everything(self._unread)) as groups:
                async for matches in groups:
                    await send(await asyncio.to_thread(self._encoded, matches))
            await response.write_eof()
            self.end("partial" if self._lacks_partitions or scan.reader.has_skipped else "done")
        except (Error, web.HTTPError) as error:
            self.end("failed", getattr(error, "text", None) or str(error))
        except TimeoutError:
            self.end("failed", f"the browser has read nothing for {_STALL_SECONDS} s")
        except ConnectionError:
            self.end("cancelled")
        finally:
            self._notes |= scan.notes
        return response

    def _encoded(self, matches: Matches) -> bytes:
        states = matches.table.transactions
        if self._is_committed_only and not _UNCOMMITTED.isdisjoint(states):
            matches.keep([at for at, state in enumerate(states) if state not in _UNCOMMITTED])
        self._count += matches.table.size
        self._left_out += len(states) - matches.table.size
        if self._kind == "jsonl":
            return _lines(matches, self._cluster_id)
        return self._csv(_columns(matches, self._kind)) if matches.table.size else b""

    def _csv(self, columns: Sequence[Iterable[str]]) -> bytes:
        """Quote each cell, as in RFC 4180. The module `csv` takes five times as long."""
        rows = map(f'"{_SEPARATORS[self._kind]}"'.join, zip(*columns, strict=True))
        return ('"' + '"\r\n"'.join(rows) + '"\r\n').encode(errors="backslashreplace")


def _lines(matches: Matches, cluster_id: str) -> bytes:
    def decoded(part: str) -> list[str | None]:
        if matches.is_plain_text(part):
            return []
        pairs = zip(*matches.texts(part), strict=True)
        return [None if kind in ("text", "hex") else text for kind, text in pairs]

    return lines_of(
        matches.table,
        transaction=matches.table.transactions,
        cluster=[cluster_id if has_schema else None for has_schema in names_schema(matches.table)],
        key_decoded=decoded("key"),
        value_decoded=decoded("value"),
    )


def _cells(texts: Iterable[str | None]) -> list[str]:
    """The apostrophe keeps a spreadsheet from reading a formula, a number or a date."""
    return ["" if text is None else "'" + text.replace('"', '""') for text in texts]


def _number_cell(text: str, kind: str) -> str:
    """A number stays one, unless a spreadsheet would drop digits of an integer, such as an id."""
    is_integer = text.lstrip("-").isdecimal()
    if not text[-1].isdecimal() or (is_integer and len(text.lstrip("-")) > _MAX_DIGITS):
        return _cells([text])[0]

    # Spreadsheets expect semicolons between cells where numbers have a decimal comma.
    return text if kind == "csv" else text.replace(".", ",")


def _time_cell(timestamp_ms: int) -> str:
    if timestamp_ms < 0:
        return ""
    try:
        moment = _EPOCH + timedelta(milliseconds=timestamp_ms)
    except OverflowError:
        return f"'{timestamp_ms}"
    return f"'{moment.isoformat('T', 'milliseconds')}Z"


def _headers_text(headers: Sequence[HeaderText]) -> str | None:
    lines = [f"{name}={'null' if text is None else text}" for name, _, text in headers]
    return "\n".join(lines) or None


def _columns(matches: Matches, kind: str) -> list[Iterable[str]]:
    """Return the cells of each column, without the quotes around them."""
    table = matches.table
    own_rows = [
        [
            _number_cell(text, kind) if text and at in numeric else _cells([text])[0]
            for at, text in enumerate(texts)
        ]
        for texts, numeric in matches.rows
    ]
    return [
        once_each(str, table.partitions),
        map(repr, table.offsets),
        once_each(_time_cell, table.timestamps),
        _cells(matches.texts("key").texts),
        _cells(matches.texts("value").texts),
        table.from_headers(lambda headers: _cells(map(_headers_text, header_texts(headers)))),
        table.transactions,
        *zip(*own_rows, strict=True),
    ]


class Exports:
    """The exports of all users, by their tickets."""

    def __init__(self) -> None:
        self._exports: dict[str, Export] = {}

    async def prepare(self, call: Call, token: str) -> Any:
        """Return the ticket of a new export for the session `token`."""
        if call.text("as") not in _SEPARATORS:
            raise web.HTTPBadRequest(
                text=f"The parameter 'as' must be one of {', '.join(_SEPARATORS)}"
            )
        query = Query((await call.topic()).name, start_ms=start_ms_of(call))
        view = await view_of(call, FULL_LENGTH * 32)
        view = view._replace(columns=()) if call.text("as") == "jsonl" else view
        export = Export(token, query, view, await ranges_of(call), call)
        self._forget_old()
        if sum(e.state in ("waiting", "running") for e in self._exports.values()) >= _MAX_ACTIVE:
            text = (
                f"Too many exports are running (the limit is {_MAX_ACTIVE}). Wait until one of "
                "them finishes."
            )
            raise web.HTTPTooManyRequests(text=text)
        ticket = secrets.token_urlsafe()
        self._exports[ticket] = export
        return {"ticket": ticket}

    def find(self, ticket: str, token: str) -> Export:
        """Return an export of the session `token`. Raises an HTTP error."""
        self._forget_old()
        if ticket not in self._exports or self._exports[ticket].token != token:
            raise web.HTTPNotFound(text="The export has expired. Start it again.")
        return self._exports[ticket]

    def start(self, ticket: str) -> Export:
        """Use a ticket for its one download. Raises an HTTP error."""
        self._forget_old()
        if ticket not in self._exports or self._exports[ticket].state != "waiting":
            raise web.HTTPNotFound(text="The export has expired. Start it again.")
        self._exports[ticket].state = "running"
        return self._exports[ticket]

    def _forget_old(self) -> None:
        oldest = time.monotonic() - _TICKET_SECONDS
        self._exports = {
            ticket: each
            for ticket, each in self._exports.items()
            if each.state == "running" or each.changed_at > oldest
        }
