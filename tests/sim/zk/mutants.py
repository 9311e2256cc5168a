"""All planted bugs of the simulated ensemble, and those that replace whole functions.

Bugs in the order of disk operations only show with many seeds, and with crashes at the syncs
themselves.
"""

import contextlib
from collections.abc import Callable, Iterator
from typing import Any, Final
from unittest import mock

from duolog_protocol.errors import DiskFullError
from tests.sim.planted import Mutant
from zkserver.server.peer_disk import PeerDisk
from zkserver.storage.epoch_files import EpochFiles
from zkserver.storage.txnlog import TxnLog
from zkserver.zab.peer_events import AdoptEpoch, LogRefused
from zkserver.zab.quorum import Quorums

from .core_mutants import CORE_MUTANTS
from .directed import SCENARIOS
from .snapshot_mutants import SNAPSHOT_MUTANTS

SEEDS: Final = 200
_ALL: Final[list[Mutant]] = []


def planted(function: Callable[[], Iterator[None]]) -> Callable[[], Iterator[None]]:
    """Register a generator function that applies a change, yields once, and restores the code."""
    change = contextlib.contextmanager(function)
    _ALL.append(Mutant(function.__name__, function.__doc__ or "", (change,)))
    return function


@planted
def accepted_epoch_not_durable() -> Iterator[None]:
    """The accepted epoch is only in memory (ZOOKEEPER-2307)."""

    def accept(self: EpochFiles, epoch: int) -> None:
        self.accepted_epoch = epoch

    with mock.patch.object(EpochFiles, "accept", accept):
        yield


@planted
def current_epoch_not_durable() -> Iterator[None]:
    """The current epoch is only in memory."""

    def adopt(self: EpochFiles, epoch: int) -> None:
        self.current_epoch = epoch

    with mock.patch.object(EpochFiles, "adopt", adopt):
        yield


@planted
def append_not_synced() -> Iterator[None]:
    """Records are reported as durable before their sync (ZOOKEEPER-3911)."""

    def append_durably(self: TxnLog, records: list[bytes], last_zxid: int) -> None:
        self.append(records, last_zxid)
        self._synced_position = self._position
        self.durable_zxid = self.last_zxid

    with mock.patch.object(TxnLog, "append_durably", append_durably):
        yield


@planted
def later_work_done_after_a_refused_write() -> Iterator[None]:
    """Work that was queued after a refused write is still done."""

    def appended(self: PeerDisk, first_zxid: int, *rest: Any) -> None:
        if isinstance(rest[-1], DiskFullError):
            self._finish(LogRefused(first_zxid))
        else:
            real(self, first_zxid, *rest)

    real = PeerDisk._appended
    with mock.patch.object(PeerDisk, "_appended", appended):
        yield


@planted
def epoch_written_before_history() -> Iterator[None]:
    """The current epoch is written before the queued history (ZOOKEEPER-4643)."""

    def put(self: PeerDisk, effect: Any) -> None:
        if isinstance(effect, AdoptEpoch):
            self._queue.appendleft(effect)
            self._start_next()
        else:
            real(self, effect)

    real = PeerDisk.put
    with mock.patch.object(PeerDisk, "put", put):
        yield


@planted
def quorum_one_too_small() -> Iterator[None]:
    """One voter less than a majority counts as a quorum."""

    def has_quorum(self: Quorums, server_ids: Any) -> bool:
        return len(self.voters.intersection(server_ids)) >= len(self.voters) // 2

    with mock.patch.object(Quorums, "has_quorum", has_quorum):
        yield


MUTANTS: Final = {
    each.name: each._replace(seeds=range(SEEDS), scenarios=tuple(SCENARIOS.values()))
    for each in (*_ALL, *CORE_MUTANTS, *SNAPSHOT_MUTANTS)
}
