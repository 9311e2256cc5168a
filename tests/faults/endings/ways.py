"""Runs one of the `works`, and ends it in one way. The arguments are their names and a loop's."""

import asyncio
import importlib
import multiprocessing
import signal
import sys
import threading
from contextlib import suppress

import duolog
from tests.harness.waits import until

from . import works

SIGNALS = {
    "ctrl_c": signal.SIGINT,
    "sigterm": signal.SIGTERM,
    "sigterm_exits": signal.SIGTERM,
    "sigterm_stops": signal.SIGTERM,
}
BLOCKING_WAYS = (*SIGNALS, "daemon_thread", "child")
WAYS = (*BLOCKING_WAYS, "main_returns", "exception", "task_exits", "sibling", "timeout")
LOOPS = ("asyncio", "uvloop")
_tasks = []


async def when_ready(then=None):
    await until(works.ready.is_set, 60, pause_s=0.01)
    if then is not None:
        then()


def fail():
    raise LookupError


async def end_async(work, way):
    loop, main = asyncio.get_running_loop(), asyncio.current_task()

    def stop():
        if works.clients:
            _tasks.append(asyncio.create_task(works.clients[0].stop()))
        else:
            main.cancel()

    if way == "sibling":
        async with asyncio.TaskGroup() as group:
            group.create_task(work())
            group.create_task(when_ready(fail))
    elif way == "timeout":
        async with asyncio.timeout(None) as limit:
            _tasks.append(asyncio.create_task(when_ready(lambda: limit.reschedule(loop.time()))))
            await work()
    elif way in ("main_returns", "exception", "child"):
        _tasks.append(asyncio.create_task(work()))
        await when_ready(fail if way == "exception" else None)
    else:
        if way == "task_exits":
            _tasks.append(asyncio.create_task(when_ready(sys.exit)))
        if way == "sigterm_stops":
            loop.add_signal_handler(signal.SIGTERM, stop)
        await work()


def program(name, way, loop):
    run = importlib.import_module(loop).run
    work, is_async = getattr(works, name), not name.startswith("blocking")
    expected = [
        KeyboardInterrupt,
        LookupError,
        ExceptionGroup,
        TimeoutError,
        asyncio.CancelledError,
    ]
    signal.signal(signal.SIGINT, signal.default_int_handler)
    if way == "sigterm_exits":
        signal.signal(signal.SIGTERM, lambda *_: sys.exit())
    if way == "sigterm_stops":
        signal.signal(signal.SIGTERM, lambda *_: works.clients and works.clients[0].stop())
        expected.append(duolog.Error)

    with suppress(*expected):
        if way == "daemon_thread" or (way == "child" and not is_async):
            target = (lambda: run(work())) if is_async else work
            threading.Thread(target=target, daemon=True).start()
            works.ready.wait()
        elif is_async:
            run(end_async(work, way))
        else:
            work()


if __name__ == "__main__":
    if sys.argv[2] == "child":
        multiprocessing.get_context("fork").Process(target=program, args=sys.argv[1:]).start()
    else:
        program(*sys.argv[1:])
