"""zkserver as a `Server`, and ensembles of zkserver or Apache ZooKeeper."""

from collections.abc import Callable, Sequence
from pathlib import Path
from typing import Final

from .processes import StartError, command_of
from .servers import Glance, Place, Server, ServerGroup, as_flags
from .waits import poll

ENSEMBLE_ID: Final = 1
Maker = Callable[[Path, Place, Sequence[Place]], Server]
"""A subclass of `Server`, or a `partial` of one."""


def zkserver_members(places: Sequence[Place]) -> str:
    """Return the members in the format of zkserver's setting `servers`."""
    return ",".join(
        f"{place.server_id}=127.0.0.1:{place.peer_port}:{place.role};127.0.0.1:{place.client_port}"
        for place in places
    )


class Zkserver(Server):
    name = "zkserver"

    def command_line(self) -> list[str]:
        command = command_of("zkserver", self.log_directory, self.port, self.python)
        if self.seen:
            command += ["--server-id", str(self.server_id), "--ensemble-id", str(ENSEMBLE_ID)]
            command += ["--servers", zkserver_members(self.seen)]
        return [*command, "--max-connections-per-address=0", *as_flags(self.settings), *self.flags]


class Ensemble(ServerGroup[Server]):
    def __init__(
        self,
        make: Maker,
        directory: Path,
        places: Sequence[Place],
        seen: Callable[[int], Sequence[Place]] | None = None,
    ) -> None:
        """`seen` returns the members as a server must see them; by default at their real ports."""
        super().__init__([])
        for place in places:
            members = seen(place.server_id) if seen else places
            self.servers.append(make(directory / f"server-{place.server_id}", place, members))

    def wait_until_serving(self, timeout_s: float | None = None, *, equal: bool = False) -> None:
        """Wait until every server serves with the same leader. Raises StartError.

        With `equal`, also wait until all have the same zxid; there must be no writes meanwhile.
        """
        limit_s = timeout_s or self.servers[0].start_s
        glances: list[Glance] = []

        def all_serve() -> bool:
            glances[:] = [server.glance() for server in self.servers]
            for server in self.servers:
                if not server.is_running:
                    raise server.problem("ended")

            modes = [glance.mode for glance in glances]
            has_leader = modes.count("leader") == 1 or modes == ["standalone"]
            is_equal = not equal or len({glance.zxid for glance in glances}) == 1
            return all(modes) and has_leader and is_equal

        def late() -> StartError:
            silent = [s for s, glance in zip(self.servers, glances, strict=True) if not glance.mode]
            first = (silent or self.servers)[0]
            return first.problem(f"does not serve after {limit_s:g} s: {glances}")

        poll(all_serve, limit_s, late)

    def followers(self) -> list[Server]:
        """Return the voting followers, ordered by server id."""
        return [server for server in self.servers if server.glance().mode == "follower"]
