"""Timers expire once, at their latest deadline."""

import random

from duolog_runtime.clocks import ManualClock
from kbroker.coordinator.pure.timers import Timer, Timers


def test_a_timer_expires_at_the_deadline_it_had_last() -> None:
    clock = ManualClock(now_ms=0)
    timers = Timers(clock, lambda: None)
    expired: list[int] = []
    timer = Timer(lambda: expired.append(clock.now_ms()))
    timers.arm(timer, 10)
    timers.arm(timer, 30)
    timers.arm(timer, 20)
    for _ in range(40):
        clock.advance(1)
        timers.expire()
    assert expired == [20]
    assert timers.deadline_ms() is None


def test_an_earlier_deadline_is_announced() -> None:
    timers = Timers(ManualClock(now_ms=0), lambda: announced.append(timers.deadline_ms()))
    announced: list[int | None] = []
    for delay_ms in (50, 60, 40, 45):
        timers.arm(Timer(lambda: None), delay_ms)
    assert announced == [50, 40]


def test_random_timers_behave_like_a_list_of_deadlines() -> None:
    rng = random.Random(7)
    clock = ManualClock(now_ms=0)
    timers = Timers(clock, lambda: None)
    expired: list[int] = []
    expected: dict[int, int] = {}
    every = [Timer(lambda number=number: expired.append(number)) for number in range(20)]
    for _ in range(5_000):
        number = rng.randrange(20)
        if rng.random() < 0.3:
            timers.cancel(every[number])
            expected.pop(number, None)
        else:
            delay_ms = rng.randrange(1, 50)
            timers.arm(every[number], delay_ms)
            expected[number] = clock.now_ms() + delay_ms
        clock.advance(rng.randrange(3))
        due = {each for each, deadline_ms in expected.items() if deadline_ms <= clock.now_ms()}
        next_ms = timers.deadline_ms()
        assert not due or (next_ms is not None and next_ms <= clock.now_ms())
        timers.expire()
        assert set(expired) == due
        assert len(expired) == len(due)
        expired.clear()
        expected = {each: value for each, value in expected.items() if each not in due}


def test_disarmed_timers_do_not_stay_in_memory() -> None:
    timers = Timers(ManualClock(), lambda: None)
    for _ in range(10_000):
        timer = Timer(lambda: None)
        timers.arm(timer, 1_000_000)
        timers.cancel(timer)
    assert len(timers._queue) < 100
