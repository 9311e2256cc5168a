"""Decides which fault chaos mode injects into which request, from a random seed.

A *moment* is a type of request, such as a fetch. The *subject* of a request is the topic, group or
session that it concerns. This module counts the requests for each pair of a moment and a subject,
and selects a fault from that count and the seed. The clock has no influence, so the same seed
always selects the same faults.

Each moment has a fixed list of five outcomes, and each outcome is either a fault or no fault. The
first request of a pair gets the outcome that the seed selects from this list. Five runs with
consecutive seeds thus try all five outcomes. Except at the moments in `_ONLY_FIRST`, each later
request of the pair gets a fault with a probability that falls as the count grows. The request
directly after a fault gets no fault, so that a client's retry succeeds.

The module imports no server code. The threads of all servers use it at once.
"""

import random
import re
from collections.abc import Callable, Collection, Iterable
from threading import Lock
from typing import Final, NamedTuple

from duolog_protocol.errors import ConfigError

from .kinds import KINDS, chosen_kinds

_RESTART: Final = "restart lost-connection leader-move"
_LOST: Final = "lost-response leader-move"
OUTCOMES: Final = {
    "produce": (_LOST, "reorder leader-move", "slow", _RESTART, "stall slow"),
    "metadata": ("", "", "", "slow", ""),
    "offsets": ("slow", "", "", "", ""),
    "end-offset": ("", "slow", "slow", "", ""),
    "positions": ("", "leader-move", "", "", "slow"),
    "new-topic": ("", "unknown-topic", "", "unknown-topic", ""),
    "compacted-batch": ("", "", "deleted-key", "", ""),
    "batch": ("", "gap", "", "", ""),
    "transactional-batch": ("aborted", "", "", "aborted", ""),
    "fetch": (
        "rebalance restart lost-response",
        "eviction leader-move split",
        "split lost-response",
        "slow",
        "handover second-member rebalance split",
    ),
    "commit": ("leader-move", "lost-response", "eviction", _RESTART, "slow"),
    "add-partitions": (_RESTART, "", "", "", ""),
    "transactional-commit": ("", _LOST, "eviction", "leader-move", "eviction"),
    "end-transaction": (_LOST, "", "leader-move", "slow", _RESTART),
    "share-fetch": ("", "lost-response", "slow", "restart lost-response", ""),
    "share-acknowledge": ("lost-response", "", "restart lost-connection", "", ""),
    "worker-fetch": ("crash-after-commit", "crash-before-commit", "crash-after-fetch", "", ""),
    "worker-commit": ("crash-after-commit", "crash-before-commit", "", "", ""),
    "worker-write": ("", "", "", "crash-after-write", ""),
    "znode-write": ("", "lost-response", "slow", "lost-response", "lost-connection"),
    "znode-watch": ("", "slow", "", "", "lost-connection"),
    "znode-read": ("", "", "", "", "slow"),
    "session": ("session-expiry", "", "session-expiry", "zk-leader disconnect", ""),
}
"""The five outcomes of each moment. An outcome lists kinds; the plan takes the first possible one.

One seed uses the same position in all rows. For example, the seed that evicts a member at its
commit also splits its fetch, so that records remain after the eviction.
"""
_LONG: Final = {"stall", "slow", "rebalance", "eviction", "handover", "second-member"}
"""Kinds that take seconds. A subject meets at most one such fault."""
_ONLY_FIRST: Final = (
    "metadata",
    "offsets",
    "end-offset",
    "positions",
    "new-topic",
    "batch",
    "compacted-batch",
    "transactional-batch",
    "session",
)
_EARLY_PROBABILITY: Final = 0.3
_EARLY_COUNT: Final = 6
"""From this request on, the probability falls with 1/n: a million requests meet 20 faults."""
_NAME: Final = re.compile(r"([a-z-]+)@([a-z-]+\.\d+\.\d+)")


class Injected(NamedTuple):
    """A fault that chaos has injected."""

    name: str
    """KIND@MOMENT.SUBJECT.REQUEST. Pass this name as `only` to repeat the fault."""
    kind: str
    seconds: float
    """Time since the start of chaos."""
    text: str

    def __str__(self) -> str:
        return f"{self.seconds:6.2f} s  {self.text}  [{self.name}]"


class Choice(NamedTuple):
    """A fault that is selected for a request."""

    kind: str
    name: str
    number: int
    """Position of the request among those of its moment and subject, from 1."""


class _Subject:
    def __init__(self, rank: int) -> None:
        self.rank = rank
        """Position in the order of first use. It replaces the name, which can vary."""
        self.count = 0
        self.follows_fault = False
        self.has_long_fault = False


class Plan:
    """Selects and records the faults of one seed. `Cluster.set_chaos` describes the arguments."""

    def __init__(
        self,
        seed: int,
        now_ms: Callable[[], int],
        *,
        kinds: str | Iterable[str] | None = None,
        budget: int | None = None,
        only: str | Iterable[str] | None = None,
        on_fault: Callable[[Injected], None] | None = None,
    ) -> None:
        if isinstance(seed, bool) or not isinstance(seed, int) or seed < 0:
            raise ConfigError("chaos", seed, "must be a seed: a whole number, at least 0")
        if budget is not None and not (isinstance(budget, int) and budget >= 0):
            raise ConfigError("chaos budget", budget, "must be a number of faults, at least 0")
        self.seed = seed
        self._only = None if only is None else named_faults(only)
        self._kinds = chosen_kinds(kinds)
        self._budget = budget
        self._on_fault = on_fault
        self._now_ms = now_ms
        self._began_ms = now_ms()
        self._lock = Lock()
        self._subjects: dict[str, dict[object, _Subject]] = {}
        self._chosen_count = 0
        self.injected: list[Injected] = []

    def seconds(self) -> float:
        """Return the time since the start of chaos."""
        return (self._now_ms() - self._began_ms) / 1000

    def has_counted(self, moment: str, subject: object) -> bool:
        """Return whether `choose` was called for a subject."""
        return subject in self._subjects.get(moment, ())

    def choose(self, moment: str, subject: object, possible: Collection[str]) -> Choice | None:
        """Count a request, and return its fault among the `possible` kinds.

        For a kind that is off by default, `moment` is the name of that kind.
        """
        with self._lock:
            known = self._subjects.setdefault(moment, {})
            state = known.setdefault(subject, _Subject(len(known) + 1))
            state.count += 1
            place = f"{moment}.{state.rank}.{state.count}"
            if self._budget is not None and self._chosen_count >= self._budget:
                kinds = []
            elif self._only is None:
                kinds = [x for x in self._outcome(moment, state) if x in self._kinds]
            else:
                kinds = [self._only.get(place, "")]
            kind = next((each for each in kinds if each in possible), None)
            state.follows_fault = kind is not None
            if kind is None:
                return None
            state.has_long_fault |= kind in _LONG
            self._chosen_count += 1
            return Choice(kind, f"{kind}@{place}", state.count)

    def _outcome(self, moment: str, state: _Subject) -> list[str]:
        if moment in KINDS:
            return [moment] if state.count == 2 - self.seed % 2 else []
        outcomes = [each.split() for each in OUTCOMES[moment]]
        if state.count == 1:
            return outcomes[(self.seed + state.rank - 2) % len(outcomes)]
        # Half of the budget is kept for the first requests of further subjects.
        is_saving = self._budget is not None and self._chosen_count >= self._budget // 2
        if is_saving or state.follows_fault or moment in _ONLY_FIRST:
            return []
        rng = random.Random(f"{self.seed} {moment} {state.rank} {state.count}")
        if rng.random() >= _EARLY_PROBABILITY * min(_EARLY_COUNT / state.count, 1):
            return []
        spared = _LONG if state.has_long_fault else {"stall"}
        return [each for each in rng.choice(outcomes) if each not in spared]

    def record(self, choice: Choice, where: str) -> None:
        """Add a fault to the report. `where` names its request."""
        text = f"{where}: {KINDS[choice.kind].words}"
        found = Injected(choice.name, choice.kind, self.seconds(), text)
        self.injected.append(found)
        if self._on_fault is not None:
            self._on_fault(found)


def named_faults(given: str | Iterable[str]) -> dict[str, str]:
    """Return the kinds of named faults by their places. Raises ConfigError."""
    found = {}
    for name in given.replace(",", " ").split() if isinstance(given, str) else given:
        parts = _NAME.fullmatch(name.strip("[]"))
        if parts is None or parts[1] not in KINDS:
            rule = "must be a name from a report, such as lost-response@produce.1.1"
            raise ConfigError("chaos fault", name, rule)
        found[parts[2]] = parts[1]
    return found
