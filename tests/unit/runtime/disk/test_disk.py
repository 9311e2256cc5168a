"""The disk executor: order, completions in the owner's event loop, and `close`."""

import asyncio
import threading
from collections.abc import Callable
from typing import Any
from unittest import mock

import pytest

from duolog_protocol.errors import StorageError
from duolog_runtime.disk.executor import (
    DiskClosedError,
    DiskQueueFullError,
    DiskThread,
    InlineDisk,
    QuickDisk,
    run_on_disk,
)
from tests.harness.waits import until


class Log:
    """Stores completions as (name, result, type of the error)."""

    def __init__(self) -> None:
        self.done: list[tuple[str, Any, type[BaseException] | None]] = []

    def __call__(self, name: str) -> Callable[[Any, BaseException | None], None]:
        def done(result: Any, error: BaseException | None) -> None:
            self.done.append((name, result, type(error) if error else None))

        return done

    @property
    def names(self) -> list[str]:
        return [name for name, _, _ in self.done]


def fail() -> None:
    raise OSError("broken")


async def test_jobs_run_in_order_in_one_thread_and_complete_in_the_event_loop() -> None:
    disk = DiskThread(asyncio.get_running_loop(), "log-0")
    threads: list[str] = []
    homes: list[threading.Thread] = []
    log = Log()
    for number in range(50):

        def work(number: int = number) -> int:
            threads.append(threading.current_thread().name)
            return number

        disk.submit(work, log(str(number)))
    disk.submit(lambda: None, lambda result, error: homes.append(threading.current_thread()))
    await until(lambda: disk.pending == 0)
    assert log.done == [(str(number), number, None) for number in range(50)]
    assert set(threads) == {"log-0"}
    assert homes == [threading.current_thread()]
    disk.close()


async def test_an_exception_is_passed_to_done() -> None:
    disk = DiskThread(asyncio.get_running_loop(), "log-0")
    log = Log()
    disk.submit(fail, log("failed"))
    disk.submit(lambda: 1, log("next"))
    await until(lambda: disk.pending == 0)
    assert log.done == [("failed", None, OSError), ("next", 1, None)]
    disk.close()


async def test_simultaneous_completions_wake_the_event_loop_once() -> None:
    loop = asyncio.get_running_loop()
    wakes = []

    class Counting:
        def call_soon_threadsafe(self, callback: Callable[[], None]) -> None:
            wakes.append(callback)
            loop.call_soon_threadsafe(callback)

        def is_closed(self) -> bool:
            return False

    disk = DiskThread(Counting(), "log-0")  # type: ignore[arg-type]
    log = Log()
    worked = threading.Event()
    for number in range(20):
        disk.submit(lambda: None, log(str(number)))
    disk.submit(worked.set, log("last"))
    worked.wait()  # blocks the event loop, as under load
    await until(lambda: disk.pending == 0)
    assert log.names[-1] == "last"
    assert len(wakes) <= 2
    disk.close()


async def test_close_waits_for_the_running_job_and_rejects_the_others() -> None:
    disk = DiskThread(asyncio.get_running_loop(), "log-0")
    started, go_on = threading.Event(), threading.Event()
    log = Log()

    def slow_sync() -> str:
        started.set()
        go_on.wait()
        return "synced"

    disk.submit(slow_sync, log("sync"))
    disk.submit(lambda: "never", log("queued"))
    started.wait()
    asyncio.get_running_loop().call_soon(lambda: None)
    threading.Timer(0.01, go_on.set).start()
    disk.close()
    assert log.done == [("sync", "synced", None), ("queued", None, DiskClosedError)]
    with pytest.raises(DiskClosedError):
        disk.submit(lambda: None, log("late"))
    disk.close()


async def test_close_with_a_timeout_does_not_wait_for_a_blocked_job() -> None:
    disk = DiskThread(asyncio.get_running_loop(), "log-0")
    started, go_on = threading.Event(), threading.Event()
    log = Log()

    def hang() -> None:
        started.set()
        go_on.wait()

    disk.submit(hang, log("sync"))
    disk.submit(lambda: "never", log("queued"))
    started.wait()
    disk.close(0.01)
    assert log.done == []
    go_on.set()
    await until(lambda: disk.pending == 0)
    assert log.done == [("sync", None, None), ("queued", None, DiskClosedError)]


async def test_the_number_of_waiting_jobs_is_limited() -> None:
    disk = DiskThread(asyncio.get_running_loop(), "log-0", max_pending=2)
    go_on = threading.Event()
    log = Log()
    disk.submit(go_on.wait, log("a"))
    disk.submit(lambda: None, log("b"))
    with pytest.raises(DiskQueueFullError) as caught:
        disk.submit(lambda: None, log("c"))
    assert caught.value.retriable and caught.value.definite
    go_on.set()
    await until(lambda: disk.pending == 0)
    assert log.names == ["a", "b"]
    disk.close()


async def test_an_exception_of_done_does_not_affect_later_jobs() -> None:
    loop = asyncio.get_running_loop()
    reported: list[Any] = []
    loop.set_exception_handler(lambda _, context: reported.append(context["exception"]))
    disk = DiskThread(loop, "log-0")
    log = Log()
    worked = threading.Event()

    def bad(result: Any, error: BaseException | None) -> None:
        raise ValueError("a bug of the owner")

    disk.submit(lambda: None, bad)
    disk.submit(worked.set, log("next"))
    worked.wait()
    await until(lambda: disk.pending == 0)
    assert log.names == ["next"]
    assert [type(error) for error in reported] == [ValueError]
    disk.close()


def test_close_works_after_the_event_loop_was_closed() -> None:
    loop = asyncio.new_event_loop()
    disk = DiskThread(loop, "log-0")
    loop.close()
    log = Log()
    disk.submit(lambda: 1, log("a"))
    disk.close()
    assert log.names == ["a"]


async def test_run_on_disk_returns_the_result_or_raises() -> None:
    disk = DiskThread(asyncio.get_running_loop(), "log-0")
    assert await run_on_disk(disk, lambda: 42) == 42
    with pytest.raises(OSError, match="broken"):
        await run_on_disk(disk, fail)
    disk.close()


async def test_cancelling_run_on_disk_does_not_stop_the_job() -> None:
    disk = DiskThread(asyncio.get_running_loop(), "log-0")
    started, go_on, finished = threading.Event(), threading.Event(), threading.Event()

    def work() -> None:
        started.set()
        go_on.wait()
        finished.set()

    waiting = asyncio.get_running_loop().create_task(run_on_disk(disk, work))
    await until(started.is_set)
    waiting.cancel()
    with pytest.raises(asyncio.CancelledError):
        await waiting
    go_on.set()
    await until(lambda: disk.pending == 0)
    assert finished.is_set()
    disk.close()


def test_the_inline_executor_completes_jobs_in_submit_and_in_order() -> None:
    disk = InlineDisk()
    log = Log()

    def submit_another(result: Any, error: BaseException | None) -> None:
        disk.submit(lambda: 2, log("second"))
        log("first")(result, error)

    disk.submit(lambda: 1, submit_another)
    assert log.done == [("first", 1, None), ("second", 2, None)]
    assert disk.pending == 0


def test_the_inline_executor_can_separate_a_job_from_its_completion() -> None:
    disk = InlineDisk(immediate=False)
    log = Log()
    worked: list[int] = []
    disk.submit(lambda: worked.append(1), log("a"))
    disk.submit(fail, log("b"))
    assert not worked
    assert disk.run_work() and worked and not log.done
    assert disk.deliver() and log.names == ["a"]
    assert not disk.deliver()
    disk.run_pending()
    assert log.done[1] == ("b", None, OSError)
    assert not disk.run_work()


def test_abandon_drops_jobs_without_calling_done() -> None:
    disk = InlineDisk(immediate=False)
    log = Log()
    disk.submit(lambda: None, log("a"))
    disk.submit(lambda: None, log("b"))
    disk.run_work()
    disk.abandon()
    disk.run_pending()
    disk.close()
    assert not log.done
    with pytest.raises(DiskClosedError):
        disk.submit(lambda: None, log("c"))


def test_closing_the_inline_executor_rejects_waiting_jobs() -> None:
    disk = InlineDisk(immediate=False, max_pending=2)
    log = Log()
    disk.submit(lambda: 1, log("a"))
    disk.submit(lambda: 2, log("b"))
    with pytest.raises(DiskQueueFullError):
        disk.submit(lambda: 3, log("c"))
    disk.run_work()
    disk.close()
    assert log.done == [("a", 1, None), ("b", None, DiskClosedError)]


def test_a_simulated_power_failure_reaches_the_caller() -> None:
    class PowerLoss(BaseException):
        pass

    def lose_power() -> None:
        raise PowerLoss

    disk = InlineDisk()
    log = Log()
    with pytest.raises(PowerLoss):
        disk.submit(lose_power, log("a"))
    assert not log.done


async def test_the_event_loop_runs_between_the_jobs_of_a_chain() -> None:
    loop = asyncio.get_running_loop()
    disk, order = DiskThread(loop, "log-0"), []

    def on_first(*_: object) -> None:
        loop.call_soon(order.append, "other work")
        has_passed = threading.Event()
        disk.submit(lambda: None, lambda *_: order.append("second job"))
        disk.submit(has_passed.set, lambda *_: None)
        assert has_passed.wait(10)

    disk.submit(lambda: None, on_first)
    await until(lambda: len(order) == 2)
    disk.close()
    assert order == ["other work", "second job"]


def test_a_quick_disk_uses_its_thread_until_it_knows_the_disk_and_after_a_slow_job() -> None:
    thread, now_s, log = InlineDisk(immediate=False), [0.0], Log()
    disk = QuickDisk(thread, lambda: now_s[0])

    def runs_in_loop(seconds: float) -> bool:
        disk.submit(lambda: now_s.__setitem__(0, now_s[0] + seconds), log("job"))
        is_done = not disk.pending
        thread.run_pending()
        return is_done

    assert [runs_in_loop(0.0002) for _ in range(9)] == [False] * 7 + [True] * 2
    assert runs_in_loop(0.05)
    assert not any(runs_in_loop(0.0002) for _ in range(100))
    now_s[0] += 5
    assert runs_in_loop(0.0002)

    disk.submit(lambda: 1 / 0, lambda *_: disk.submit(int, log("nested")))
    disk.submit(int, log("later"))
    assert disk.pending == 2
    thread.run_pending()
    disk.submit(lambda: 1 / 0, log("failed"))
    assert log.done[-3:] == [
        ("nested", 0, None),
        ("later", 0, None),
        ("failed", None, ZeroDivisionError),
    ]
    assert not [runs_in_loop(0.003) for _ in range(10)][-1]


async def test_the_event_loop_waits_for_a_job_but_not_for_a_stalled_disk(monkeypatch) -> None:
    disk, log, go_on = DiskThread(asyncio.get_running_loop(), "journal"), Log(), threading.Event()
    disk.submit_and_wait(lambda: go_on.wait(60), log("stalled"))
    assert (log.names, disk.pending) == ([], 1)
    go_on.set()
    await until(lambda: log.names == ["stalled"])

    monkeypatch.setattr("duolog_runtime.disk.executor.MAX_WAIT_SECONDS", 60)
    disk.submit_and_wait(threading.current_thread, log("quick"))
    assert log.done[-1][0] == "quick" and log.done[-1][1].name == "journal"
    disk.close()


async def test_a_job_is_rejected_while_no_thread_can_start():
    disk = DiskThread(asyncio.get_running_loop(), "sync 5")
    at_limit = mock.patch.object(threading.Thread, "start", side_effect=RuntimeError)
    with at_limit, pytest.raises(StorageError, match="'sync 5': raise the thread limit"):
        await run_on_disk(disk, lambda: 1)
    assert await run_on_disk(disk, lambda: 2) == 2
    disk.close()
