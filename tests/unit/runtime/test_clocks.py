"""The clocks: wall time can jump, monotonic time cannot."""

from duolog_runtime.clocks import ManualClock, RealClock


def test_a_change_of_the_wall_time_does_not_affect_monotonic_time() -> None:
    clock = ManualClock(now_ms=10, wall_ms=5_000)
    clock.advance(7)
    clock.jump_wall(-3_000)
    assert (clock.now_ms(), clock.wall_ms()) == (17, 2_007)


def test_the_real_clock_returns_whole_ms() -> None:
    clock = RealClock()
    earlier = clock.now_ms()
    assert isinstance(earlier, int)
    assert clock.now_ms() >= earlier
    assert clock.wall_ms() > 1_600_000_000_000
