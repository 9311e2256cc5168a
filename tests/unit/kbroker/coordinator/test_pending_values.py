"""Of the committed records of a key, the last one in the log counts."""

import random

from kbroker.coordinator.pure.pending_values import PendingValues


def test_the_order_of_the_records_decides_and_not_that_of_the_markers() -> None:
    rng = random.Random(1)
    pending: PendingValues[str, int] = PendingValues()
    found: dict[str, int] = {}
    expected: dict[str, int] = {}
    written: dict[int, dict[str, int]] = {}
    for offset in range(3_000):
        action, producer_id, key = rng.random(), rng.randrange(3), rng.choice("ab")
        if action < 0.1:
            pending.supersede(key)
            found[key] = expected[key] = offset
        elif action < 0.6:
            own = written.setdefault(producer_id, {})
            assert pending.add(producer_id, key, offset) == (key not in own)
            own[key] = offset
        else:
            is_committed, own = action < 0.85, written.pop(producer_id, {})
            keys, values = pending.end(producer_id, is_committed)
            assert keys == list(own)
            found |= values
            if is_committed:
                expected |= {each: max(own[each], expected.get(each, 0)) for each in own}
        assert found == expected


def test_a_key_is_open_until_its_last_transaction_ends() -> None:
    pending = PendingValues[str, int]()
    for producer_id in (1, 1, 2):
        pending.add(producer_id, "k", 5)
    pending.supersede("k")
    pending.end(1, is_committed=True)
    assert pending.is_open("k")
    pending.end(2, is_committed=False)
    assert not pending.is_open("k")
