"""One machine of the simulated ensemble: the state that survives its processes."""

import random
from typing import TYPE_CHECKING

from duolog_cluster.sim.disk import SimDisk
from zkserver.storage.recovery import DataDirectory
from zkserver.zab.peer_config import PeerConfig

from .ensemble_records import count_up_to, last_zxid_of
from .ensemble_server import Life

if TYPE_CHECKING:
    from .ensemble_world import EnsembleWorld


class Machine:
    """A disk, the data that must be on it, and the current process."""

    def __init__(self, world: EnsembleWorld, config: PeerConfig) -> None:
        self.world = world
        self.config = config
        self.server_id = config.server_id
        self.lost_volumes: list[tuple[int, list[bytes]]] = []
        """The current epoch and the records of each earlier volume."""
        self.disk = self._new_disk()
        self.durable: list[bytes] = []
        """Records that must survive a crash. A truncation removes them when it starts."""
        self.gone: set[bytes] = set()
        """Truncated records, which must not appear again after a crash."""
        self.taking_over: tuple[list[bytes], list[bytes]] | None = None
        """The old and the new records while a leader's snapshot is installed."""
        self.accepted_epoch = 0
        self.current_epoch = 0
        """Epochs that must survive a crash."""
        self.crash_rng = random.Random(f"{world.seed} crashes of {self.server_id}")
        """Decides whether and how the machine crashes at a crash point."""
        self.life_count = 0
        self.life: Life | None = None

    def _new_disk(self) -> SimDisk:
        return SimDisk(
            random.Random(
                f"{self.world.seed} disk {self.server_id}" + "+" * len(self.lost_volumes)
            ),
            crash_points=lambda when, kind, _: self.world.disk_crash_point(self, f"{when} {kind}"),
            checks_open_files=True,
        )

    def replace_volume(self) -> None:
        """Give a machine that is down an empty disk."""
        assert self.life is None
        self.lost_volumes.append((self.current_epoch, self.durable))
        self.disk = self._new_disk()
        self.durable = []
        self.gone = set()
        self.taking_over = None
        self.accepted_epoch = 0
        self.current_epoch = 0

    def boot(self) -> None:
        """Start a process. Raises PowerLoss at a crash point, OSError on a full disk."""
        assert self.life is None
        self.life_count += 1
        life = Life(self)
        self.life = life  # set before `start`, which can end the process
        life.start()

    # ---- what is on the disk --------------------------------------------------------------------

    def recovered(self, data: DataDirectory, records: list[bytes]) -> None:
        """Record the data that a new process has recovered, and observe its disk operations."""
        self.durable[:] = records
        if self.taking_over is not None:
            old, _ = self.taking_over
            self._have_taken_over(old, records)
        self.note_epochs(data)
        self._watch(data)

    def note_epochs(self, data: DataDirectory) -> None:
        """Record the epochs on the disk."""
        self.accepted_epoch = data.epochs.accepted_epoch
        self.current_epoch = data.epochs.current_epoch

    def begin_taking_over(self, new: list[bytes]) -> None:
        """Record that the installation of a leader's snapshot with these records begins."""
        old, new = list(self.durable), list(new)
        self.taking_over = (old, new)
        both = count_up_to(old, last_zxid_of([a for a, b in zip(old, new, strict=False) if a == b]))
        del self.durable[both:]  # a crash may lose them from this point on
        self.gone.difference_update(new)

    def _have_taken_over(self, old: list[bytes], new: list[bytes]) -> None:
        self.gone.update(set(old).difference(new))
        self.durable[:] = new
        self.taking_over = None

    def _watch(self, data: DataDirectory) -> None:
        log, durable, gone = data.log, self.durable, self.gone
        append_durably, truncate_to = log.append_durably, log.truncate_to
        finish_install = data.finish_install
        cut: list[bytes] = []

        def append(records: list[bytes], last_zxid: int) -> None:
            append_durably(records, last_zxid)
            durable.extend(records)
            gone.difference_update(records)

        def truncate(zxid: int) -> None:
            kept = count_up_to(durable, zxid)
            cut.extend(durable[kept:])
            del durable[kept:]  # a crash may lose them from this point on
            truncate_to(zxid)  # repeated later if the disk is full
            gone.update(cut)  # no crash may restore them from this point on
            cut.clear()

        def take_over(zxid: int) -> None:
            assert self.taking_over is not None, "the state was not built from the snapshot"
            old, new = self.taking_over
            finish_install(zxid)
            self._have_taken_over(old, new)

        log.append_durably = append  # type: ignore[method-assign, assignment]
        log.truncate_to = truncate  # type: ignore[method-assign]
        data.finish_install = take_over  # type: ignore[method-assign]
