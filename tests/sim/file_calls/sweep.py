"""Runs a short scenario once for each of its file calls and each fault, as SQLite's tests do.

A *case* is a scenario in which one fault begins at one call. After it, these invariants hold, with
those of the simulation that the scenario is based on:

    everything that was acknowledged is there, once
    nothing that was deleted returns
    another restart changes nothing
"""

import itertools
from collections.abc import Callable, Iterator
from typing import Final, NamedTuple

from duolog_cluster.sim.call_faults import CallFault, FaultKind

A_WHILE: Final = 100
"""Number of calls that a lasting fault fails, unless the scenario ends it before."""
FAULTS: Final = {
    "full": (FaultKind.FULL, A_WHILE),
    "enospc-once": (FaultKind.FULL_METADATA, 1),
    "enospc": (FaultKind.FULL_METADATA, A_WHILE),
    "emfile": (FaultKind.NO_DESCRIPTOR, A_WHILE),
    "eio-once": (FaultKind.IO_ERROR, 1),
    "eio": (FaultKind.IO_ERROR, A_WHILE),
    "eacces-once": (FaultKind.PROTECTED, 1),
    "eacces": (FaultKind.PROTECTED, A_WHILE),
    "enotempty": (FaultKind.NOT_EMPTY, A_WHILE),
}
Scenario = Callable[[CallFault], None]
"""Runs one case. Raises an exception for a violation."""


class Outcome(NamedTuple):
    """The result of one case."""

    first: int
    call: str
    """The first call that has failed."""
    violation: Exception | None


def fault_at(name: str, first: int) -> CallFault:
    """Return one of `FAULTS` that begins at the call with this number."""
    kind, count = FAULTS[name]
    return CallFault(kind, first, count)


def sweep(scenario: Scenario, fault_name: str, step: int = 1) -> Iterator[Outcome]:
    """Yield the outcome of a fault at each call, or at every `step`th one."""
    for first in itertools.count(1, step):
        fault, violation = fault_at(fault_name, first), None
        try:
            scenario(fault)
        except Exception as error:
            if not fault.failed:
                raise  # the scenario fails by itself
            violation = error
        if not fault.failed:
            return
        yield Outcome(first, fault.failed[0], violation)
