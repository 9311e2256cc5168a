"""Metrics in Prometheus' text format, and the routes that serve them.

A daemon counts in plain ints and passes a function that returns the current values at each scrape.
The text is generated in pieces, so that a broker with tens of thousands of numbers can serve
clients between them.
"""

from collections.abc import Callable, Iterable, Iterator, Mapping
from http import HTTPStatus
from math import isnan
from typing import Final

from duolog_protocol.tuples import NamedTuple

from .http_server import HttpRequest, HttpResponse, Respond, Route, text_response


class SummaryValue(NamedTuple):
    """The values of a summary at one moment."""

    observations: int
    total: float
    quantiles: Mapping[float, float]
    """Quantile -> value; empty for a summary that has only the count and the sum."""


Sample = tuple[Mapping[str, str], "float | SummaryValue"]
"""Labels and value."""
MetricRow = tuple[str, str, str, Iterable[Sample]]
"""Name, help text, type and samples.

The type is "counter" (the name ends in `_total`), "gauge", "summary" or "unknown". The latter is
for counters whose name is given by a standard and does not end in `_total`.
"""
Collect = Callable[[], Iterable[MetricRow]]

EXPOSITION_KIND: Final = "text/plain; version=0.0.4; charset=utf-8"


BUCKETS: Final = range(7, 26)
"""Upper limits of histogram buckets: 2**n us, from 0.1 ms to 34 s."""


class Histogram(NamedTuple):
    """Durations at one moment."""

    counts: tuple[int, ...]
    """Number of durations by the bit length of their microseconds."""
    total_us: int


Row = tuple[str, str, str, Iterable[tuple[str, float | Histogram | SummaryValue]]]
"""Name, help text, type (counter, gauge, histogram, summary, untyped), and samples: labels, value.

The labels are text that `labels` returns, or empty. Many rows have the same labels.
"""


def labels(**values: str) -> str:
    """Return labels in the text format."""
    return ",".join([f'{name}="{_escaped(value)}"' for name, value in values.items()])


def text_of(rows: Iterable[Row]) -> Iterator[str]:
    """Yield the text of the rows, at most one sample at a time."""
    for name, text, kind, samples in rows:
        yield f"# HELP {name} {text}\n# TYPE {name} {kind}\n"
        for pairs, value in samples:
            if isinstance(value, Histogram):
                yield _histogram_text(name, pairs, value)
            elif isinstance(value, SummaryValue):
                yield _summary_text(name, pairs, value)
            elif kind == "summary" and pairs in ("_count", "_sum"):
                yield f"{name}{pairs} {float(value)}\n"
            elif pairs:
                yield f"{name}{{{pairs}}} {float(value)}\n"
            else:
                yield f"{name} {float(value)}\n"


def _escaped(value: str) -> str:
    if value.isalnum():
        return value
    return value.replace("\\", r"\\").replace("\n", r"\n").replace('"', r"\"")


def _histogram_text(name: str, pairs: str, value: Histogram) -> str:
    before = f"{pairs}," if pairs else ""
    lines = [
        f'{name}_bucket{{{before}le="{(1 << each) / 1e6}"}} {sum(value.counts[: each + 1])}\n'
        for each in BUCKETS
    ]
    count, end = sum(value.counts), f"{{{pairs}}}" if pairs else ""
    lines += [
        f'{name}_bucket{{{before}le="+Inf"}} {count}\n',
        f"{name}_sum{end} {value.total_us / 1e6}\n",
        f"{name}_count{end} {count}\n",
    ]
    return "".join(lines)


def _summary_text(name: str, pairs: str, value: SummaryValue) -> str:
    before, end = (f"{pairs},", f"{{{pairs}}}") if pairs else ("", "")
    lines = [
        f'{name}{{{before}quantile="{quantile}"}} {"NaN" if isnan(each) else float(each)}\n'
        for quantile, each in value.quantiles.items()
    ]
    lines.append(f"{name}_count{end} {float(value.observations)}\n")
    lines.append(f"{name}_sum{end} {float(value.total)}\n")
    return "".join(lines)


def exposition(rows: Iterable[MetricRow]) -> bytes:
    """Return the whole text of rows whose labels are mappings."""
    converted = [
        (
            name,
            text,
            "untyped" if kind == "unknown" else kind,
            [(labels(**dict(sorted(x.items()))), value) for x, value in samples],
        )
        for name, text, kind, samples in rows
    ]
    return "".join(text_of(converted)).encode()


def metrics_route(collect: Collect) -> Route:
    """Return a route that responds with the current rows of `collect`."""

    def answer(_request: HttpRequest, respond: Respond) -> None:
        respond(HttpResponse(exposition(collect()), kind=EXPOSITION_KIND))

    return Route(answer)


def health_route(ready: Callable[[], bool] = lambda: True) -> Route:
    """Return a route that responds with 200 if `ready` returns True, else with 503."""

    def answer(_request: HttpRequest, respond: Respond) -> None:
        if ready():
            respond(text_response("ok"))
        else:
            respond(text_response("not ready", HTTPStatus.SERVICE_UNAVAILABLE))

    return Route(answer)
