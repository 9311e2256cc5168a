"""The window of a share partition, and the selection of its records from batches."""

import random
from collections import Counter

import pytest

from duolog_protocol.batches.batch_headers import iter_headers
from duolog_protocol.batches.markers import Marker, encode_marker
from duolog_protocol.batches.records import stamp
from duolog_protocol.broker.broker_messages import AbortedTransaction
from duolog_protocol.broker.share_messages import (
    ACCEPT,
    REJECT,
    RELEASE,
    RENEW,
    AcknowledgementBatch,
    ShareProgress,
)
from duolog_protocol.errors import BrokerError, InvalidRequestError
from kbroker.coordinator.pure.record_batches import encode_batch, record_ends
from kbroker.groups.pure.shares.group import partitions_of
from kbroker.shares.pure.delivery import Delivery
from kbroker.shares.pure.window import (
    MAX_EXCESS,
    WHOLE_BATCHES,
    Window,
    WindowLimits,
    check_batches,
)

LIMITS = WindowLimits(lock_duration_ms=100, delivery_limit=3, max_locks=20)


def new_window(limits=LIMITS):
    return Window(ShareProgress(0), limits, Counter())


def take(window, member, end, room=WHOLE_BATCHES, now_ms=0):
    return window.acquire(member, window.start_offset, end, room, now_ms, is_first=True)[0]


def acknowledge(window, member, first, last, *types, now_ms=0):
    window.acknowledge(member, [AcknowledgementBatch(first, last, types)], now_ms)


def test_the_start_moves_only_past_finished_records():
    window = new_window()
    assert take(window, "a", 5) == [(0, 4, 1)]
    acknowledge(window, "a", 0, 4, ACCEPT, RELEASE, REJECT, ACCEPT, RENEW)
    assert window.snapshot() == (1, ((1, 1, False), (2, 0, True)))
    assert window.snapshot().lag(9) == 6
    assert take(window, "b", 7) == [(1, 1, 2), (5, 6, 1)]


def test_a_lock_expires_unless_it_is_renewed():
    window = new_window()
    take(window, "a", 2)
    acknowledge(window, "a", 1, 1, RENEW, now_ms=60)
    window.expire(100)
    assert (window.deadline_ms(), window.locked_count) == (160, 1)
    with pytest.raises(BrokerError, match="not hold a lock on every offset from 0 to 1"):
        acknowledge(window, "a", 0, 1, ACCEPT)
    assert take(window, "b", 2) == [(0, 0, 2)]


def test_the_last_attempt_delivers_one_record_and_then_finishes_it():
    window = new_window()
    for _ in range(2):
        take(window, "a", 3)
        window.release_all("a")
    assert take(window, "a", 5) == [(0, 0, 3)]
    window.release_all("a")
    assert window.snapshot() == (1, ((2, 2, False),))


def test_only_a_whole_batch_exceeds_the_limit_of_locks():
    assert take(new_window(), "a", 50, room=30) == [(0, 19, 1)]
    window = new_window()
    assert take(window, "a", 10**9) == [(0, 19 + MAX_EXCESS, 1)]
    assert window.next_available() is None


@pytest.mark.parametrize(
    "batches",
    [[(3, 2, (1,))], [(0, 5, (1,)), (4, 6, (1,))], [(0, 2, (1, 1))], [(0, 0, ())], [(0, 0, (4,))]],
)
def test_invalid_batches_are_refused(batches):
    with pytest.raises(InvalidRequestError):
        check_batches(batches, may_renew=False)


@pytest.mark.parametrize("seed", range(20))
def test_ranges_behave_as_a_state_for_each_offset(seed):
    rng, window = random.Random(seed), new_window(WindowLimits(100, 2, 1000))
    counts, owners, done = Counter(), {}, set()

    def unlock(offset, is_done):
        del owners[offset]
        done.update([offset] * (is_done or counts[offset] == 2))

    for _ in range(80):
        member, first = rng.choice("ab"), rng.randrange(40)
        types = rng.choices([ACCEPT, RELEASE], k=rng.randint(1, 3))
        offsets = [x for x in range(first, first + len(types)) if x >= window.start_offset]
        if rng.random() < 0.2:
            room = rng.randint(1, 9)
            free = [x for x in range(40) if x not in done and x not in owners][:room]
            counts.update(free)
            owners |= dict.fromkeys(free, member)
            found = [(x, n) for a, b, n in take(window, member, 40, room) for x in range(a, b + 1)]
            assert found == [(x, counts[x]) for x in free]
        elif all(owners.get(x) == member for x in offsets):
            acknowledge(window, member, first, first + len(types) - 1, *types)
            for offset in offsets:
                unlock(offset, types[offset - first] == ACCEPT)
        else:
            with pytest.raises(BrokerError):
                acknowledge(window, member, first, first + len(types) - 1, *types)
        loaded = Window(window.snapshot(), window.limits, Counter())
        found = [(x, n) for a, b, n in take(loaded, "c", 40) for x in range(a, b + 1)]
        assert found == [(x, counts[x] + (x not in owners)) for x in range(40) if x not in done]


def batch(offset, count, producer=None):
    data = bytearray(encode_batch(record_ends([(b"k", b"v")] * count), 0, producer))
    stamp(data, offset, 0)
    return bytes(data)


def test_markers_aborted_batches_and_gaps_are_finished_without_a_delivery():
    marker = bytearray(encode_marker(Marker(7, 0, False, 0), 0))
    stamp(marker, 4, 0)
    log = batch(0, 2) + batch(2, 2, (7, 0)) + marker + batch(8, 2, (7, 0)) + batch(10, 2)
    window, delivery = new_window(), Delivery()
    delivery.add(window, "a", (0, [log], [AbortedTransaction(7, 2)]), 3, 0)
    assert delivery.acquired == [(0, 1, 1), (8, 8, 1)]
    assert [x.base_offset for _, x in iter_headers(b"".join(delivery.pieces))] == [0, 8]
    acknowledge(window, "a", 0, 1, ACCEPT)
    assert window.start_offset == 8


def test_each_partition_and_each_member_is_assigned():
    assert [partitions_of(rank, 2, 5) for rank in range(2)] == [(0, 2, 4), (1, 3)]
    assert [partitions_of(rank, 5, 2) for rank in range(5)] == [(0,), (1,), (0,), (1,), (0,)]
