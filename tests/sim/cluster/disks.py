"""Disks that lie, for the simulated cluster: older copies, full disks and flipped bits."""

import random
from pathlib import PurePosixPath
from typing import TYPE_CHECKING, NamedTuple

from duolog_cluster.sim.call_faults import CallFault, draw_call_fault
from duolog_cluster.sim.cluster import SimMember
from duolog_protocol.batches.batch_headers import iter_headers
from duolog_protocol.errors import DataDirectoryError, DiskFullError, StorageError
from kbroker.storage.directory.text_files import CLEAN_SHUTDOWN_FILE
from tests.sim.failed_syncs import remove_failed_sync_file

if TYPE_CHECKING:
    from .stage import Stage

FIRST_FLIPPED_BYTE = 61
"""The observer must find the batches of a log, so their headers stay intact."""
FAILED_CALL_EVENTS = {"log_directory_offline", "failed_sync_not_marked", "read_failed"}


class Copy(NamedTuple):
    files: dict[str, bytes]
    life: int | None
    """Number of the process that ran during the copy."""
    zxid: int


class Disks:
    """Injects the faults, and does the part of an operator who follows the guide."""

    def __init__(self, stage: Stage) -> None:
        self._stage = stage
        self._copies: dict[SimMember, Copy] = {}
        self.full: set[SimMember] = set()
        self._call_faults: dict[SimMember, CallFault] = {}
        """The faults of file calls that the present process of a broker may have met."""
        self.has_flipped = False
        self.has_older_metadata = False

    def back_up(self, member: SimMember) -> None:
        self._stage.note("backup", member.name)
        life = member.machine.life_count if member.is_running else None
        self._copies[member] = Copy(member.machine.disk.contents(), life, self._stage.observer.zxid)

    def _put_back(self, member: SimMember) -> Copy:
        copy = self._copies[member]
        crash_count = member.machine.disk.crash_count
        self._stage.cluster.replace_disk(member)
        disk = member.machine.disk
        disk.crash_count = crash_count  # it is the boot id, which never returns to an earlier one
        for path, content in copy.files.items():
            disk.mkdir(path.rpartition("/")[0])
            file = disk.open(path, create=True)
            file.pwrite(content, 0)
            file.sync()
            file.close()
            for parent in PurePosixPath(path).parents:
                disk.sync_dir(str(parent))
        return copy

    def restore(self, broker: SimMember) -> None:
        """Kill a broker, and replace its directory by the last copy."""
        self._stage.note("older copy", broker.name)
        has_stopped = broker.machine.disk.exists(f"/data/{CLEAN_SHUTDOWN_FILE}")
        is_hidden = self._put_back(broker).life is not None and not has_stopped
        self._stage.observer.on_data_lost(
            broker.settings["broker_id"], also_synced=True, is_hidden=is_hidden
        )

    def restore_metadata(self) -> None:
        """Kill all servers, and replace the directories of the zkservers by their last copies."""
        stage = self._stage
        self.has_older_metadata = True
        for member in stage.cluster.brokers:
            stage.kill(member)
        stage.observer.on_metadata_restored(self.restore_zkservers().zxid)

    def restore_zkservers(self) -> Copy:
        """Kill the zkservers, and replace their directories by their last copies."""
        self._stage.note("older metadata")
        copies = [self._put_back(each) for each in self._stage.cluster.zk_servers]
        return copies[0]

    def downgrade(self, broker: SimMember) -> None:
        """Delete the log checkpoints of a stopped broker, as the start of 0.9.0 or older does."""
        self._stage.note("downgrade", broker.name)
        disk = broker.machine.disk
        for path in disk.contents():
            directory, _, name = path.rpartition("/")
            if name.startswith("checkpoint-"):
                disk.unlink(path)
                disk.sync_dir(directory)

    def fill(self, broker: SimMember) -> None:
        self._stage.note("full disk", broker.name)
        self.full.add(broker)
        self._stage.cluster.fill_disk(broker)

    def fail_calls(self, broker: SimMember, fault: CallFault) -> None:
        """Let file calls fail until `free`. The broker may stop for that."""
        self._stage.note("failing calls", broker.name, fault)
        self.full.add(broker)
        self._call_faults[broker] = broker.machine.disk.faults.calls = fault

    def fill_or_fail(self, broker: SimMember) -> None:
        """Fill a broker's disk, or let some of its file calls fail, until `free`."""
        world = self._stage.world
        rng = random.Random(f"{world.seed} calls {world.elapsed_ms}")
        if rng.random() < 0.5:
            self.fill(broker)
        else:
            self.fail_calls(broker, draw_call_fault(rng, within_calls=20))

    def _has_failed_call(self, member: SimMember) -> bool:
        return member in self._call_faults and bool(self._call_faults[member].failed)

    def free(self, broker: SimMember) -> None:
        self._stage.note("free disk", broker.name)
        self.full.discard(broker)
        self._stage.cluster.free_disk(broker)

    def flip(self, broker: SimMember, rng: random.Random) -> None:
        """Flip a bit in a batch that all replicas have. One history has one such bit."""
        stage, broker_id = self._stage, broker.settings["broker_id"]
        places = [
            (ledger, path, at + rng.randrange(FIRST_FLIPPED_BYTE, header.size_bytes))
            for path, content in broker.machine.disk.contents().items()
            for key, ledger in stage.observer.current.items()
            if path.startswith(f"/data/{key.topic}-{key.partition}/") and path.endswith(".log")
            if {*ledger.state.isr} == {*ledger.replicas} and broker_id in ledger.replicas
            for at, header in iter_headers(content)
            if header.next_offset <= len(ledger.values)
        ]
        if places and not self.has_flipped:
            ledger, path, position = rng.choice(places)
            stage.note("flipped bit", broker.name, path, position)
            self.has_flipped = True
            ledger.flipped.add(broker_id)
            broker.machine.disk.flip(path, position, 1 << rng.randrange(8))
            if replica := stage.replica(broker_id, ledger.key):
                replica.log.tail.clear()

    def explains_end(self, member: SimMember, error: BaseException | None) -> bool:
        """Return whether a guide names the reason for which a server has ended, and follow it."""
        if self.has_older_metadata and isinstance(error, DataDirectoryError):
            self._stage.note("older metadata refused", member.name)
            is_new = "accept_older_metadata" not in member.settings
            member.settings["accept_older_metadata"] = True
            return is_new and "accept_older_metadata" in str(error)
        if self._has_failed_call(member) and isinstance(error, StorageError):
            self._stage.note("stopped for a failed call", member.name, error)
            if member not in self.full:
                del self._call_faults[member]
            if member.machine.disk.failed_sync_count:
                self._stage.lose_power(member, lose_unsynced=False)
            remove_failed_sync_file(member.machine.disk, "/data")
            return True
        return member in self.full and isinstance(error, DiskFullError)

    def explains_error(self, member: SimMember, event: str, values: dict[str, object]) -> bool:
        """Return whether an injected fault explains an error in a log, and follow the guide."""
        stage = self._stage
        if self._has_failed_call(member) and event in FAILED_CALL_EVENTS:
            return True
        if self._has_failed_call(member) and event.endswith("_load_failed"):
            # The coordinator reads again after a failed call. Damage needs another explanation.
            return self.has_flipped or str(values["error"]).startswith("[Errno ")
        if event == "truncation_refused":
            ledgers = stage.observer.history_of((values["topic"], values["partition"]))
            if not any(each.is_void for each in ledgers):
                return False
            stage.to_replace.add(member)
            return True
        return self.has_flipped and (event == "log_damaged" or event.endswith("_load_failed"))
