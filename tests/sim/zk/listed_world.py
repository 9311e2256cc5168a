"""A simulated ensemble whose operator changes the members by editing files and restarting servers.

The operator edits at any time, also while a change is pending, and restarts in any order. In half
of the seeds the new servers have `join_only`. In the others they are no quorum of a list, as the
guide demands. Further invariants:

    OneLeader   no epoch has two leaders
    Listed      without faults, the ensemble reaches the members of the files
"""

from duolog_protocol.errors import ConfigError
from tests.sim.script import Script
from tests.sim.violation import Violation
from zkserver.zab.listed_members import roles_of, unsafe_change
from zkserver.zab.members import Member, config_data

from .served_server import Machine
from .served_world import ServedWorld


class ListedWorld(ServedWorld):
    """Three servers, and three more that start empty when a file lists them."""

    observer_rate = 0.0
    reconfigure_rates = (0.05, 0.15)
    trouble_rates = (0.0, 0.005, 0.02)
    spares = 3

    def __init__(self, seed: int, script: Script | None = None) -> None:
        super().__init__(seed, script)
        self._file = tuple([Member(each, "127.0.0.1", 7_000 + each) for each in (1, 2, 3)])
        self._off = {4, 5, 6}
        self._informed: set[int] = set()
        """Servers whose disks have a committed list of members."""
        self._leaders: dict[int, int] = {}
        self._is_join_only = seed % 2 == 1
        for machine in self.machines[:3]:
            self._install(machine)

    async def run(self) -> None:  # type: ignore[override]
        """Run the history of the seed. Raises Violation."""
        self.live(60)

    def _install(self, machine: Machine) -> None:
        machine.config = machine.config._replace(
            voters=frozenset(each.server_id for each in self._file if each.is_voter),
            observers=frozenset(each.server_id for each in self._file if not each.is_voter),
            listed_members=config_data(self._file, 0),
            join_only=self._is_join_only and machine.server_id > 3,
        )

    def _observe(self) -> None:
        for life in self._lives():
            peer, server_id = life.driver.peer, life.server_id
            leads = life.driver.mode == "leader"
            if leads and self._leaders.setdefault(peer.epoch, server_id) != server_id:
                raise Violation(f"OneLeader: epoch {peer.epoch} has two leaders")
            known_zxid = min(peer.last_committed_zxid, peer.last_durable_zxid)
            if peer.membership.members and peer._ledger.memberships.since_zxid <= known_zxid:
                self._informed.add(server_id)

    def _pass(self) -> None:
        super()._pass()
        self._observe()

    def _edited(self) -> tuple[Member, ...]:
        """Return the file with up to three servers added, removed, moved or in another role."""
        rng, members = self.rng, {each.server_id: each for each in self._file}
        for server_id in rng.sample(range(1, len(self.machines) + 1), rng.choice((1, 1, 2, 3))):
            if server_id in members and rng.random() < 0.7:
                del members[server_id]
            else:
                host = rng.choice(("127.0.0.1", "127.0.0.2"))
                members[server_id] = Member(server_id, host, 7_000 + server_id, rng.random() < 0.85)
        voters = {each.server_id for each in members.values() if each.is_voter}
        is_safe = self._is_join_only or 2 * len(voters - self._informed) <= len(voters)
        is_allowed = len(voters) > 1 and is_safe
        return tuple(sorted(members.values())) if is_allowed else self._file

    def _reconfigure(self) -> None:
        """Edit the file, restart servers with it, or switch off one that it does not list."""
        if not self._informed >= {1, 2, 3}:
            return
        if self.rng.random() < 0.3 and self.happens("the file is edited"):
            leaders = [life.driver.peer for life in self._lives() if life.driver.mode == "leader"]
            if leaders and self.rng.random() < 0.7:  # otherwise most edits would be refused
                self._file = leaders[0].membership.members or self._file
            self._file = self._edited()
        listed = {each.server_id for each in self._file}
        for machine in self.rng.sample(self.machines, self.rng.randint(1, 4)):
            server_id = machine.server_id
            if server_id not in listed:
                if self.rng.random() < 0.1 and self.happens(f"server {server_id} is switched off"):
                    self._off.add(server_id)
                    self._crash(machine)
            elif self._lacks_file(machine) and self.happens(f"server {server_id} gets the file"):
                self._restart(machine)
                self.scheduler.run_for(self.rng.choice((0, 100, 1_500, 2_500)))
                self._observe()

    def _lacks_file(self, machine: Machine) -> bool:
        is_old = machine.config.listed_members != config_data(self._file, 0)
        return is_old or machine.server_id in self._off

    def _restart(self, machine: Machine) -> None:
        self._install(machine)
        self._off.discard(machine.server_id)
        if machine.life is None:
            self._start(machine)
        else:
            self._crash(machine)

    def _start(self, machine: Machine) -> None:
        if machine.server_id in self._off:
            return
        try:
            super()._start(machine)
        except ConfigError:
            self.mark("start refused")
            assert machine.life is not None
            machine.life.is_over, machine.life = True, None
            machine.disk.kill()
            machine.config = machine.config._replace(listed_members=b"")  # the edit is undone
            self._start(machine)

    def _heal(self) -> None:
        """Start all servers without a request; then make one more change, which must succeed."""
        self._off.clear()
        for machine in self.machines:
            machine.config = machine.config._replace(listed_members=b"")
            self._crash(machine)
        super()._heal()
        self._await("Progress", self._is_at_rest)
        self._observe()
        now = self._lives()[0].driver.peer.membership
        if not now.members:
            return
        self._file = now.members
        wanted = self._edited()
        if unsafe_change(now, wanted):
            return
        self._file, roles = wanted, roles_of(wanted)
        for each in wanted:
            self._restart(self.machines[each.server_id - 1])

        def is_reached() -> bool:
            found = [life.driver for life in self._lives() if life.driver.mode]
            return len(found) == len(self.machines) and all(
                roles_of(each.peer.membership.members) == roles for each in found
            )

        self._await("Listed", is_reached)
        self.mark("last change")
