"""Which request gets memory, and which one waits."""

import random

from kbroker.network.pure.byte_budget import ByteBudget, Turn


def take(budget, ticket, size_bytes, *, is_slow):
    if is_granted := budget.ask(ticket, Turn(is_slow, ticket)):
        budget.hold(ticket, size_bytes)
    return is_granted


def test_slow_requests_leave_memory_for_quick_ones_even_if_one_is_huge():
    budget = ByteBudget(100)
    assert take(budget, 0, 80, is_slow=True)
    assert take(budget, 1, 500, is_slow=True), "the finisher"
    assert not take(budget, 2, 10, is_slow=True)
    assert take(budget, 3, 30, is_slow=False)
    assert not take(budget, 4, 10, is_slow=False)
    assert take(budget, 3, 300, is_slow=False), "the last quick request may finish"
    budget.hold(3, 0)
    assert budget.next_holder() == 4
    assert take(budget, 4, 30, is_slow=False) and budget.next_holder() is None
    budget.hold(1, 0)
    assert budget.next_holder() == 2


def test_a_connection_over_the_budget_starts_no_request_until_it_frees_its_memory():
    budget = ByteBudget(100)
    assert take(budget, 0, 80, is_slow=True) and take(budget, 1, 50, is_slow=True)
    assert not budget.ask(1, Turn(is_slow=False, ticket=2))
    budget.hold(1, 0)
    assert budget.ask(1, Turn(is_slow=False, ticket=2))


def test_all_requests_finish_and_memory_stays_below_the_limit_plus_two_requests():
    for seed in range(10):
        rng, budget = random.Random(seed), ByteBudget(100)
        sizes = {ticket: rng.choice([20, 40, 150]) for ticket in range(30)}
        slow = set()
        while sizes:
            ticket = budget.next_holder()
            if ticket is None:
                ticket = rng.choice([each for each in sizes if each not in budget.waiting])
            if rng.random() < 0.2:
                slow.add(ticket)
            if budget.held.get(ticket) == sizes[ticket]:
                budget.hold(ticket, 0)
                del sizes[ticket]
            else:
                take(budget, ticket, budget.held.get(ticket, 0) + 10, is_slow=ticket in slow)
            assert budget.used_bytes <= 100 + 2 * 150
