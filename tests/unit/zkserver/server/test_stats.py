"""Statistics for operators: tallies, quantiles, counters of connections, and the token bucket."""

import random
from typing import Any, cast

import pytest

from zkserver.requests.connection import Codec, Connection
from zkserver.requests.tally import Tally
from zkserver.server.stats import QUANTILES, WINDOW, ConnectionStats, ServerStats, Summary
from zkserver.server.token_bucket import TokenBucket

GET = 1004
SET = 1005


def test_tally_has_count_sum_minimum_and_maximum() -> None:
    tally = Tally()
    assert (tally.count, tally.average, tally.min, tally.max) == (0, 0.0, 0, 0)
    tally.add(5, 2)
    tally.add(3)
    assert (tally.count, tally.total, tally.min, tally.max) == (3, 13, 3, 5)
    assert tally.average == 4.3333
    both = tally.plus(Tally()).plus(tally)
    assert (both.count, both.total, both.min, both.max) == (6, 26, 3, 5)
    tally.clear()
    tally.add(7)
    assert (tally.count, tally.min, tally.max) == (1, 7, 7)


def simple_quantile(values: list[int], quantile: float) -> int:
    """Return the smallest value that is not exceeded by this share of all values."""
    ordered = sorted(values)
    return next(value for index, value in enumerate(ordered, 1) if index >= quantile * len(ordered))


@pytest.mark.parametrize("seed", range(20))
def test_quantiles_use_the_size_of_each_batch(seed: int) -> None:
    rng = random.Random(seed)
    summary, values = Summary(), list[int]()
    for _ in range(rng.randint(1, 200)):
        value, times = rng.randint(0, 50), rng.randint(1, 9)
        summary.add(value, times)
        values += [value] * times
    expected = {each: simple_quantile(values, each) for each in QUANTILES}
    assert summary.quantiles() == expected


def test_quantiles_cover_the_latest_batches_only() -> None:
    summary = Summary()
    assert set(summary.quantiles().values()) == {0}
    for _ in range(WINDOW):
        summary.add(1)
    for _ in range(WINDOW):
        summary.add(2)
    assert set(summary.quantiles().values()) == {2}
    assert (summary.min, summary.count) == (1, 2 * WINDOW)


class Conversation:
    """A connection with its statistics; the test plays the part of the core."""

    def __init__(self) -> None:
        self.server = ServerStats()
        self.connection = Connection(cast(Codec, None), "peer:1")
        self.stats = ConnectionStats(self.server, 1_000)

    def take(self, now_ms: int, *operations: int) -> None:
        requests: list[tuple[int, int, Any]] = [
            (operation, cxid, None) for cxid, operation in enumerate(operations, 1)
        ]
        self.stats.on_requests(self.connection, requests, now_ms)
        self.connection.submitted += operations.count(SET)

    def send(self, now_ms: int, *, completed: int = 0, events: int = 0) -> None:
        self.connection.completed += completed
        self.connection.event_count += events
        self.stats.on_sent(self.connection, 0x77, now_ms)


def test_reads_are_answered_immediately() -> None:
    conversation = Conversation()
    conversation.take(10, GET, GET, GET)
    conversation.send(13)
    stats = conversation.stats
    assert (stats.packets_received, stats.packets_sent) == (3, 3)
    assert (stats.last_operation, stats.last_cxid, stats.last_zxid) == (GET, 3, 0x77)
    assert (stats.last_response_ms, stats.last_latency) == (13, 3)
    assert (stats.latency.count, stats.latency.total) == (3, 9)
    assert conversation.server.read_latency.count == 3
    assert conversation.server.update_latency.count == 0


def test_latency_of_a_write_begins_with_its_arrival() -> None:
    conversation = Conversation()
    conversation.take(10, SET)
    conversation.take(12, SET, SET)
    conversation.send(20, completed=2)
    assert (conversation.stats.latency.min, conversation.stats.latency.max) == (8, 10)
    assert conversation.stats.packets_sent == 2
    conversation.send(30, completed=1)
    assert (conversation.stats.latency.count, conversation.stats.last_latency) == (3, 18)
    assert conversation.server.update_latency.count == 3
    assert conversation.server.latency.total == 10 + 8 + 18


def test_events_count_as_sent_packets_but_not_as_replies() -> None:
    conversation = Conversation()
    conversation.send(5, events=2)
    assert (conversation.stats.packets_sent, conversation.server.packets_sent) == (2, 2)
    assert conversation.stats.latency.count == 0
    assert conversation.stats.last_zxid == -1


def test_reset_keeps_outstanding_requests() -> None:
    conversation = Conversation()
    conversation.take(10, SET)
    conversation.stats.clear()
    conversation.server.clear()
    stats = conversation.stats
    assert (stats.packets_received, stats.last_operation, stats.last_cxid) == (0, 0, -1)
    conversation.send(14, completed=1)
    assert (stats.packets_sent, stats.last_latency, conversation.server.packets_sent) == (1, 4, 1)


@pytest.mark.parametrize("seed", range(20))
def test_every_request_is_counted_once(seed: int) -> None:
    rng = random.Random(seed)
    conversation = Conversation()
    now_ms = taken = events = 0
    for _ in range(300):
        now_ms += rng.randint(0, 3)
        connection = conversation.connection
        if rng.random() < 0.5:
            operations = [rng.choice((GET, SET)) for _ in range(rng.randint(1, 5))]
            taken += len(operations)
            conversation.take(now_ms, *operations)
        else:
            outstanding = connection.submitted - connection.completed
            new_events = rng.randint(0, 2)
            events += new_events
            conversation.send(now_ms, completed=rng.randint(0, outstanding), events=new_events)
    connection = conversation.connection
    conversation.send(now_ms, completed=connection.submitted - connection.completed)
    server = conversation.server
    assert conversation.stats.packets_received == server.packets_received == taken
    assert conversation.stats.packets_sent == server.packets_sent == taken + events
    assert conversation.stats.latency.count == server.latency.count == taken
    assert server.read_latency.count + server.update_latency.count == taken
    assert not conversation.stats._arrivals


def test_token_bucket_allows_its_capacity_and_then_its_rate() -> None:
    bucket = TokenBucket(3, 2, now_ms=0)
    assert [bucket.take(0) for _ in range(4)] == [True, True, True, False]
    assert not bucket.take(499)
    assert bucket.take(500)
    assert not bucket.take(501)
    assert [bucket.take(1_000_000) for _ in range(4)] == [True, True, True, False]


def test_token_bucket_without_capacity_allows_everything() -> None:
    bucket = TokenBucket(0, 1, now_ms=0)
    assert all(bucket.take(0) for _ in range(1000))
