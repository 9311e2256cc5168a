"""The loads of the sweep. Each differs from the usual one in one quantity."""

import time
from collections.abc import Callable, Iterator
from typing import Any, Final, NamedTuple

from tests.harness.processes import NoFigureError

USUAL: Final = "usual"


class Point(NamedTuple):
    """One load. The defaults are those of a usual program."""

    partitions: int = 12
    """Of each topic."""
    topics: int = 1
    size: int = 100
    """Bytes of a value or a znode."""
    workers: int = 1
    """Threads or tasks that share one client."""
    batch: int = 10_000
    """Maximum number of records in a batch that a consumer reads."""
    headers: int = 0
    codec: str = "none"
    transactions: bool = False
    tls: bool = False
    delay: int = 0
    """Time that the network adds to each round trip, in ms."""
    children: int = 10


SHARED_AXES: Final[dict[str, tuple[Any, ...]]] = {
    "size": (10, 10_000, 1_000_000),
    "workers": (4, 32),
    "tls": (True,),
    "delay": (2, 20),
}
KAFKA_AXES: Final[dict[str, tuple[Any, ...]]] = {
    "partitions": (1, 100, 1_000),
    "topics": (10, 100),
    "batch": (1, 10),
    "headers": (5,),
    "codec": ("gzip", "snappy", "lz4", "zstd"),
    "transactions": (True,),
    **SHARED_AXES,
}
ZK_AXES: Final[dict[str, tuple[Any, ...]]] = {"children": (1, 1_000, 10_000), **SHARED_AXES}


def points(axes: dict[str, tuple[Any, ...]]) -> Iterator[tuple[str, Point]]:
    """Yield the usual load and each other one, with their names."""
    yield USUAL, Point()
    for axis, values in axes.items():
        for value in values:
            yield f"{axis}={'on' if value is True else value}", Point(**{axis: value})


def demand(holds: bool, what: str) -> None:
    """Raise NoFigureError if a reply is wrong."""
    if not holds:
        raise NoFigureError(f"wrong: {what}")


def until(seconds: float) -> Callable[[], bool]:
    """Return a function that is true for this long."""
    end = time.perf_counter() + seconds
    return lambda: time.perf_counter() < end
