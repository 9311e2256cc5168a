"""The event loop polls only while one client sends requests in close succession."""

import pytest

from kbroker.network.polling import CLOSE_NS, POLL_NS, STREAK_COUNT, Polling


class Loop:
    def __init__(self):
        self.now_ns, self.calls = 0, []
        self.polling = Polling(self, lambda: self.now_ns)

    def call_soon(self, *call):
        self.calls.append(call)

    def read_and_idle(self, link, gap_ns):
        """Return the time for which the loop has polled after a read."""
        self.polling.on_read(link, start_ns := self.now_ns)
        while self.calls and self.now_ns < start_ns + gap_ns:
            self.now_ns += 10_000
            function, argument = self.calls.pop()
            function(argument)
        polled_ns, self.now_ns = self.now_ns - start_ns, start_ns + gap_ns
        return polled_ns


@pytest.mark.parametrize(
    ("links", "gap_ns", "polls_count"),
    [
        ([1], 100_000, 3 * STREAK_COUNT),
        ([1], 1_000_000, 3),
        ([1], CLOSE_NS, 0),
        ([1, 2], 100_000, 0),
    ],
)
def test_polling_needs_one_client_and_ends_when_it_is_in_vain(links, gap_ns, polls_count):
    loop = Loop()
    polled = [loop.read_and_idle(links[at % len(links)], gap_ns) for at in range(4 * STREAK_COUNT)]
    assert sum(map(bool, polled)) == polls_count
    assert loop.read_and_idle(1, 10**9) <= POLL_NS
    assert not loop.calls
