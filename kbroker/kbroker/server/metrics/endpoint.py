"""The HTTP endpoint that serves the broker's metrics in Prometheus' text format.

A broker with thousands of partitions has tens of thousands of values. The endpoint therefore
renders them in short slices, and the broker serves other requests between two slices.
"""

import asyncio
from collections.abc import Callable, Iterable, Iterator
from http import HTTPStatus
from time import perf_counter, perf_counter_ns
from typing import Final

from duolog_runtime.daemon.http_server import (
    HttpRequest,
    HttpResponse,
    HttpServer,
    Respond,
    Route,
    text_response,
)
from duolog_runtime.daemon.metrics_http import (
    EXPOSITION_KIND,
    Histogram,
    Row,
    health_route,
    text_of,
)
from duolog_runtime.logs import Logger

from ...counters import Durations

SLICE_SECONDS: Final = 0.003
DELAY_CHECK_SECONDS: Final = 0.1
"""Interval at which the delay of the event loop is measured."""


def histogram(durations: Durations) -> Histogram:
    """Return the current values of `durations`."""
    return Histogram(tuple(durations.counts), durations.total_us)


class MetricsEndpoint(HttpServer):
    """Serves `/metrics` and the routes for probes, and measures the delay of the event loop."""

    def __init__(
        self,
        collect: Callable[[], Iterable[Row]],
        log: Logger,
        is_ready: Callable[[], bool] = lambda: True,
        is_in_sync: Callable[[], bool] = lambda: True,
        loop_delays: Durations | None = None,
    ) -> None:
        checks = {"/health": health_route(), "/ready": health_route(is_ready)}
        checks["/in-sync"] = health_route(lambda: is_ready() and is_in_sync())
        super().__init__({"/metrics": Route(self._answer), **checks}, log)
        self._collect = collect
        self._loop = asyncio.get_running_loop()
        self._loop_delays = loop_delays or Durations()
        self._timer: asyncio.TimerHandle | None = None

    async def start(self, host: str, port: int, field: str) -> int:
        """See `HttpServer`."""
        found = await super().start(host, port, field)
        self._set_timer()
        return found

    async def close(self) -> None:
        """See `HttpServer`."""
        if self._timer is not None:
            self._timer.cancel()
        await super().close()

    def _set_timer(self) -> None:
        due_ns = perf_counter_ns() + int(DELAY_CHECK_SECONDS * 1e9)
        self._timer = self._loop.call_later(DELAY_CHECK_SECONDS, self._on_timer, due_ns)

    def _on_timer(self, due_ns: int) -> None:
        self._loop_delays.add(max(perf_counter_ns() - due_ns, 0) // 1000)
        self._set_timer()

    def _rows(self) -> Iterator[Row]:
        yield from self._collect()
        text = "Time by which the event loop called a timer too late"
        delays = histogram(self._loop_delays)
        yield "kbroker_event_loop_delay_seconds", text, "histogram", [("", delays)]

    def _answer(self, _request: HttpRequest, respond: Respond) -> None:
        self._write(text_of(self._rows()), [], respond)

    def _write(self, text: Iterator[str], written: list[str], respond: Respond) -> None:
        """Write the text for one slice of time, then continue in the next turn of the loop."""
        end = perf_counter() + SLICE_SECONDS
        try:
            for piece in text:
                written.append(piece)
                if perf_counter() > end:
                    self._loop.call_soon(self._write, text, written, respond)
                    return
        except Exception as error:  # the error of one request must not stop the broker
            self._log.error("metrics_failed", exc_info=error)
            respond(text_response("internal error, see the log", HTTPStatus.INTERNAL_SERVER_ERROR))
            return
        respond(HttpResponse("".join(written).encode(), kind=EXPOSITION_KIND))
