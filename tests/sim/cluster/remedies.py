"""An operator of the simulated cluster, who does what `health` and the errors of a start say."""

import re
from contextlib import closing, suppress
from typing import TYPE_CHECKING

from duolog import Admin, Error, TopicPartition
from duolog.zk import SessionState
from duolog_cluster.operations.cluster_state import ClusterState, read_state
from duolog_cluster.operations.samples import calls_of
from duolog_cluster.operations.set_aside import delete_copy, list_copies, read_copy
from duolog_cluster.sim.cluster import SimMember
from tests.sim.violation import Violation

from .clients import CONNECTION

if TYPE_CHECKING:
    from .disaster_world import DisasterStage

REQUEST_SECONDS = 2.0
LIMIT_SECONDS = 25
"""Time after which the operator gives up."""
REPAIR_MS = 2_000
"""Time after which the operator believes that no replica has a damaged batch."""


class Operator:
    """Follows each remedy, after some patience. Also saves and deletes what was set aside."""

    def __init__(
        self, stage: DisasterStage, patience_s: float, limit_s: float = LIMIT_SECONDS
    ) -> None:
        self._limit_s = limit_s
        self._stage = stage
        self._patience_ms = patience_s * 1000
        self._since_ms: dict[str, int] = {}
        self.problems: list[str] = []

    async def work(self) -> bool:
        """Return whether the cluster has become healthy. Raises Violation."""
        stage = self._stage
        end_ms = stage.world.elapsed_ms + self._limit_s * 1000
        while stage.world.elapsed_ms < end_ms:
            self.start_servers()
            await stage.world.sleep(0.3)
            with suppress(Error):
                async with stage.cluster.admin(**CONNECTION) as admin:
                    if await self._look(admin):
                        return True
            stage.custody.check()
        return False

    def start_servers(self) -> None:
        for member in (*self._stage.cluster.zk_servers, *self._stage.cluster.brokers):
            self._stage.start(member)

    async def serves(self, admin: Admin) -> bool:
        """Check a cluster that `health` calls healthy. Returns whether it still is."""
        served = await self._stage.read_all(admin)
        await self.health(admin)
        if served is None or self.problems:
            return False
        self.check_served(served)
        return True

    async def health(self, admin: Admin) -> ClusterState:
        state = await read_state(admin, REQUEST_SECONDS)
        self.problems = list(state.problems(min_brokers=len(self._stage.brokers)))
        self._stage.note("health", self.problems, is_marked=False)
        return state

    async def _look(self, admin: Admin) -> bool:
        stage = self._stage
        state = await self.health(admin)
        for each in state.reported.keys() - state.errors.keys():
            if stage.brokers[each].server.control.registered.is_set():
                stage.brokers[each].settings.pop("accept_older_metadata", None)  # "once"
        if not self.problems and await self.serves(admin):
            return True
        now_ms = stage.world.elapsed_ms
        self._since_ms = {each: self._since_ms.get(each, now_ms) for each in self.problems}
        for line in self.problems:
            if (waited_ms := now_ms - self._since_ms[line]) >= self._patience_ms:
                with suppress(Error):
                    await self._follow(admin, line, waited_ms)
        return False

    def check_served(self, served: set[bytes]) -> None:
        for value, paths in self._stage.custody.unserved(served).items():
            raise Violation(f"HealthIsTrue: {value!r} is not served, but is in {paths}")

    async def _follow(self, admin: Admin, line: str, waited_ms: int) -> None:
        stage = self._stage
        named = re.match(r"broker (\d+) ", line)
        broker_id = int(named[1]) if named else 0
        if "elect-leaders --unclean" in line:
            stage.note("remedy: unclean election")
            await admin.elect_leaders(unclean=True, timeout=REQUEST_SECONDS)
        elif found := re.search(r"cluster settings -c (\S+)=(false)`", line):
            stage.note("remedy: resume retention")
            await admin.alter_broker_configs({None: {found[1]: found[2]}}, timeout=REQUEST_SECONDS)
        elif "If zkserver was restored" in line:
            if (
                stage.marks["older metadata"]
                and stage.brokers[broker_id].server.control.link.zk.state
                is not SessionState.CONNECTED
            ):
                stage.note("remedy: restart", broker_id)
                await stage.stop_and_wait(stage.brokers[broker_id])
        elif "add space" in line or (
            line.endswith("is down") and stage.brokers[broker_id] in stage.disks.full
        ):
            # A broker that cannot register has this remedy in its own log.
            stage.note("remedy: add space")
            stage.disks.free(stage.brokers[broker_id])
        elif found := re.search(r"rename its directory (\S+) to (\S+)", line):
            stage.note("remedy: rename", *found.groups())
            disk = await self._stopped(stage.brokers[broker_id])
            if disk.exists(f"/data/{found[1]}") and not disk.exists(f"/data/{found[2]}"):
                disk.rename(f"/data/{found[1]}", f"/data/{found[2]}")
        elif found := re.search(r"records in (\w+)-(\d+).* delete the line .* from (\S+)", line):
            stage.note("remedy: delete the line", *found.groups())
            disk = await self._stopped(stage.brokers[broker_id])
            with closing(disk.open(f"/data/{found[3]}")) as file:
                text = file.pread(file.size(), 0).decode()
                file.truncate(0)
                file.pwrite(re.sub(rf"(?m)^{found[1]} {found[2]} .*\n", "", text).encode(), 0)
                file.sync()
        elif found := re.search(r"in (\w+)-(\d+).* to offset (\d+)\..*delete-records", line):
            if waited_ms > REPAIR_MS:
                key, end_offset = TopicPartition(found[1], int(found[2])), int(found[3])
                stage.note("remedy: delete records", *key, end_offset)
                stage.custody.on_deletion_ordered(key, end_offset)
                if "min.insync.replicas=1" in line:
                    await admin.alter_configs({key.topic: {"min.insync.replicas": "1"}})
                await admin.delete_records({key: end_offset}, timeout=REQUEST_SECONDS)
        elif found := re.search(r"(/\S+metadata), .* lines '(.*)' and '(.*)' to that file", line):
            stage.note("remedy: write the topic id")
            disk = await self._stopped(stage.brokers[broker_id])
            if disk.exists(found[1]):
                with closing(disk.open(found[1])) as file:
                    file.truncate(0)
                    file.pwrite(f"{found[2]}\n{found[3]}\n".encode(), 0)
                    file.sync()
        elif "duolog aside read" in line:
            await self._save_and_delete(admin, broker_id, waited_ms)

    async def _save_and_delete(self, admin: Admin, broker_id: int, waited_ms: int) -> None:
        for copy in await list_copies(calls_of(admin), broker_id, REQUEST_SECONDS):
            if copy.missing_count < 0 and waited_ms < REPAIR_MS:
                continue  # it may go by itself
            self._stage.note("remedy: save and delete", broker_id, copy)
            saved = {
                x.value async for x in read_copy(calls_of(admin), broker_id, copy, REQUEST_SECONDS)
            }
            self._stage.custody.release(saved)
            self._stage.saved |= saved
            await delete_copy(calls_of(admin), broker_id, copy.name, REQUEST_SECONDS)

    async def _stopped(self, member: SimMember):
        await self._stage.stop_and_wait(member)
        return member.machine.disk
