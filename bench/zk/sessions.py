"""Loads that measure a time instead of a rate: the first reply, an outage, and many watchers.

They use ZooKeeper's protocol, and check every reply. All raise GeneratorError.
"""

import resource
import select
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack, contextmanager, suppress
from itertools import cycle, pairwise
from typing import Any, Final

from tests.harness.waits import poll
from tests.jute_support import OPEN_ACL, Connected, Event, JuteError, Reply
from tests.oracle.zk.jute_client import JuteConnection, Silence

from ..common.session import Figures
from .generator import GeneratorError

DATA: Final = bytes(100)
SESSION_TIMEOUT_MS: Final = 40_000
IDLE_TIMEOUT_MS: Final = 300_000
"""Timeout that `many_sessions` requests. A server can grant less."""
PATIENCE_S: Final = 120
WRITE_INTERVAL_S: Final = 0.001
CONNECTS_COUNT: Final = 40
"""Number of sessions that are opened at once; Apache ZooKeeper's listen backlog is 50."""
DATA_CHANGED: Final = 3


def _values(link: JuteConnection) -> tuple[Any, ...]:
    """Return the values of the next reply. Raises ConnectionError."""
    link.flush()
    reply = link.receive()
    if link.closed:
        raise ConnectionError("the server closed the connection")
    if not isinstance(reply, Reply) or reply.error:
        raise GeneratorError(f"wrong reply: {reply}")
    return reply.values


def _call(link: JuteConnection, name: str, *arguments: Any) -> tuple[Any, ...]:
    link.request(name, *arguments)
    return _values(link)


@contextmanager
def _checked() -> Iterator[None]:
    try:
        yield
    except (Silence, JuteError) as error:
        raise GeneratorError(str(error)) from error


def _connected(ports: Sequence[int], old: JuteConnection | None = None) -> JuteConnection:
    """Open a session, or resume that of `old`, at the first server that accepts it."""
    turns = cycle(ports)

    def attempt() -> JuteConnection | None:
        with ExitStack() as stack, suppress(OSError, Silence):
            link = stack.enter_context(JuteConnection(next(turns), 1.0))
            answer = link.connect(
                SESSION_TIMEOUT_MS,
                session_id=old.session_id if old else 0,
                password=old.password if old else bytes(16),
            )
            if isinstance(answer, Connected):
                if answer.timeout_ms <= 0:
                    raise GeneratorError("the session has expired")
                link.timeout_s = PATIENCE_S
                stack.pop_all()
                return link
        return None

    late = GeneratorError(f"no server on {ports} opened a session within {PATIENCE_S} s")
    return poll(attempt, PATIENCE_S, lambda: late, pause_s=0.002)


def first_reply_at(port: int) -> float:
    """Wait until a server answers a read, and return `time.monotonic()` of the reply."""
    with _checked(), _connected([port]) as link:
        _call(link, "exists", "/", False)
        answered_at = time.monotonic()
        _call(link, "close")
        return answered_at


def outage(
    ports: Sequence[int], fail: Callable[[], None], before_s: float, after_s: float
) -> Figures:
    """Write every millisecond, one write at a time, and call `fail` after `before_s`.

    The result has the longest time between two acknowledgements, and the number of writes whose
    result is unknown. The versions of the znode show that no acknowledged write is lost.
    """
    with _checked():
        link = _connected(ports)
        (path,) = _call(link, "create", "/outage-", DATA, OPEN_ACL, 2)  # sequential
        times = [time.monotonic()]
        failed_at, version, unknown_count = None, 0, 0
        while failed_at is None or times[-1] < failed_at + after_s:
            if failed_at is None and times[-1] > times[0] + before_s:
                fail()
                failed_at = time.monotonic()
            try:
                (stat,) = _call(link, "set_data", path, DATA, -1)
            except ConnectionError:
                unknown_count += 1
                link = _connected(ports, link)
                continue
            if not version < stat.version <= len(times) + unknown_count:
                raise GeneratorError(f"{path}: version {stat.version} after {version}")
            version = stat.version
            times.append(time.monotonic())
            time.sleep(max(0.0, times[-2] + WRITE_INTERVAL_S - times[-1]))
        with link:
            _call(link, "close")
    return {"gap_s": max(b - a for a, b in pairwise(times)), "unknown": unknown_count}


def allow_many_files() -> None:
    """Raise the limit of open files, also for the servers that this process starts later."""
    _, limit = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (limit, limit))


@contextmanager
def many_sessions(port: int, count: int) -> Iterator[list[JuteConnection]]:
    """Open sessions. They send no pings, so they must be used within their timeout."""
    links: list[JuteConnection] = []
    with _checked(), ExitStack() as stack:
        for start in range(0, count, CONNECTS_COUNT):
            for _ in range(min(CONNECTS_COUNT, count - start)):
                links.append(stack.enter_context(JuteConnection(port, PATIENCE_S)))
                links[-1].send_connect(IDLE_TIMEOUT_MS)
            for link in links[start:]:
                if not isinstance(link.receive_connected(), Connected):
                    raise GeneratorError(f"the server refused a session after {start}")
        yield links


def notified_s(port: int, watchers: Sequence[JuteConnection]) -> float:
    """Return the time from a write to the arrival of its event at all watchers.

    The events are read after the measurement, so that the speed of this program does not count.
    """
    with _checked(), _connected([port]) as writer, select.epoll() as poller:
        (path,) = _call(writer, "create", "/watched-", DATA, OPEN_ACL, 2)  # sequential
        for link in watchers:
            link.request("exists", path, True)
            link.flush()
        for link in watchers:
            _values(link)
            poller.register(link, select.EPOLLIN | select.EPOLLONESHOT)
        began, missing_count = time.monotonic(), len(watchers)
        writer.request("set_data", path, DATA, -1)
        writer.flush()
        while missing_count:
            if not (ready := poller.poll(PATIENCE_S)):
                raise GeneratorError(f"{missing_count} watchers got no event")
            missing_count -= len(ready)
        took_s = time.monotonic() - began
        for link in watchers:
            event = link.receive()
            if not isinstance(event, Event) or (event.type, event.path) != (DATA_CHANGED, path):
                raise GeneratorError(f"wrong event: {event}")
        _values(writer)
        _call(writer, "close")
        return took_s
