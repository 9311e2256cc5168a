"""Ensembles of real processes on loopback, of zkserver or of Apache ZooKeeper, with one interface.

A server can be killed, suspended, and restarted with its data. The four-letter word `srvr` tells
whether it serves and whether it leads. Each server can get its own list of addresses for the other
servers, so that a test can put proxies between them.
"""

from __future__ import annotations

import os
import shutil
import signal
import sys
from collections.abc import Callable, Sequence
from pathlib import Path
from types import TracebackType
from typing import Final, NamedTuple, Self, TypeVar

from .originals import zookeeper_command
from .ports import ask, free_ports
from .processes import START_S, Process, StartError, command_of
from .waits import poll

SERVING: Final = ("leader", "follower", "observer", "standalone")
ENSEMBLE_ID: Final = 1


class Place(NamedTuple):
    """The ports of one server of an ensemble, all on loopback."""

    server_id: int
    client_port: int
    peer_port: int
    election_port: int
    """Only for Apache ZooKeeper; zkserver uses one port for the other servers."""
    is_observer: bool = False

    @property
    def role(self) -> str:
        """`participant` or `observer`."""
        return "observer" if self.is_observer else "participant"


def free_places(count: int, observers: int = 0) -> list[Place]:
    """Choose ports for servers 1, 2, ...: first the voters, then the observers."""
    total = count + observers
    ports = iter(free_ports(3 * total))
    return [
        Place(at + 1, next(ports), next(ports), next(ports), at >= count) for at in range(total)
    ]


def zookeeper_members(places: Sequence[Place]) -> list[str]:
    """Return the members as lines of Apache ZooKeeper's configuration file."""
    return [
        f"server.{each.server_id}=127.0.0.1:{each.peer_port}:{each.election_port}:{each.role}"
        f";127.0.0.1:{each.client_port}"
        for each in places
    ]


def zkserver_members(places: Sequence[Place]) -> str:
    """Return the members in the format of zkserver's setting `servers`."""
    return ",".join(
        f"{each.server_id}=127.0.0.1:{each.peer_port}:{each.role};127.0.0.1:{each.client_port}"
        for each in places
    )


class Glance(NamedTuple):
    """The state that a serving server reports in `srvr`."""

    mode: str
    """One of `SERVING`; empty while the server does not serve."""
    zxid: int
    """Zxid of the last applied transaction."""

    @property
    def epoch(self) -> int:
        """Epoch of the zxid."""
        return self.zxid >> 32


NOT_SERVING: Final = Glance("", 0)


class Server:
    """A server on fixed ports. It can be stopped and started again with the same data."""

    name = ""
    """Kind of the server: `zkserver` or `apache`."""

    def __init__(self, place: Place, seen: Sequence[Place], directory: Path) -> None:
        """`seen` contains the members with the addresses that this server must use for them.

        It is empty for a standalone server.
        """
        self.place = place
        self.seen = seen
        self.directory = directory
        self.python = sys.executable
        self.more_flags: Sequence[str] = ()
        """Additional flags for the next start."""
        self.process: Process | None = None
        self._is_suspended = False

    def command(self) -> list[str]:
        """Return the command line. Can write configuration files to `directory`."""
        raise AssertionError(f"{type(self).__name__} has no command")

    @property
    def log_directory(self) -> Path:
        """Directory of the transaction log."""
        raise AssertionError(f"{type(self).__name__} has no log")

    @property
    def server_id(self) -> int:
        """Id of the server in the ensemble."""
        return self.place.server_id

    @property
    def port(self) -> int:
        """Port for clients."""
        return self.place.client_port

    @property
    def is_running(self) -> bool:
        """Whether there is a process; it may be suspended."""
        return self.process is not None and self.process.popen.poll() is None

    @property
    def is_suspended(self) -> bool:
        """Whether the process is suspended (SIGSTOP)."""
        return self._is_suspended

    def start(self) -> None:
        """Start the process. It serves clients once the ensemble has a leader."""
        assert not self.is_running, f"server {self.server_id} is already running"
        self.directory.mkdir(parents=True, exist_ok=True)
        self._is_suspended = False
        self.process = Process([*self.command(), *self.more_flags], self.directory / "server.log")

    def glance(self) -> Glance:
        """Query the current state of the server."""
        text = ask(self.port, "srvr") if self.is_running and not self._is_suspended else ""
        found = dict(line.split(": ", 1) for line in text.splitlines() if ": " in line)
        mode = found.get("Mode", "")
        return Glance(mode, int(found["Zxid"], 16)) if mode in SERVING else NOT_SERVING

    def send_signal(self, number: signal.Signals) -> None:
        """Send a signal to the process, and remember whether it is suspended."""
        assert self.process is not None, f"server {self.server_id} was never started"
        if self.is_running:
            self._is_suspended = number == signal.SIGSTOP
            self.process.popen.send_signal(number)

    def kill(self) -> None:
        """Kill the process (SIGKILL)."""
        if self.process is not None:
            self.process.kill()
            self._is_suspended = False

    def stop(self) -> None:
        """Send SIGTERM, and kill the process if it does not end."""
        if self.process is not None:
            if self._is_suspended:
                self.send_signal(signal.SIGCONT)
            self.process.stop()

    def forget(self) -> None:
        """Delete the data. An ensemble in which a quorum does this loses writes."""
        assert not self.is_running, f"server {self.server_id} is running"
        shutil.rmtree(self.directory / "data", ignore_errors=True)

    def problem(self, what: str) -> StartError:
        """Return an error that contains the end of the server's log."""
        assert self.process is not None
        return self.process.problem(what)


class Zkserver(Server):
    """A zkserver."""

    name = "zkserver"

    def __init__(
        self, place: Place, seen: Sequence[Place], directory: Path, flags: Sequence[str] = ()
    ) -> None:
        super().__init__(place, seen, directory)
        self._flags = list(flags)

    def command(self) -> list[str]:
        """Return the command line."""
        command = command_of("zkserver", self.log_directory, self.port, self.python)
        if self.seen:
            command += ["--server-id", str(self.server_id), "--ensemble-id", str(ENSEMBLE_ID)]
            command += ["--servers", zkserver_members(self.seen)]
        return [*command, "--max-connections-per-address", "0", *self._flags]

    @property
    def log_directory(self) -> Path:
        """Directory of the transaction log."""
        return self.directory / "data"


class Apache(Server):
    """An Apache ZooKeeper that syncs every write before its reply.

    It uses the default settings, except for the given `settings` of its configuration file.
    """

    name = "apache"

    def __init__(
        self,
        place: Place,
        seen: Sequence[Place],
        directory: Path,
        *,
        java: str,
        classpath: str,
        settings: str = "",
        flags: Sequence[str] = (),
    ) -> None:
        super().__init__(place, seen, directory)
        self._java = java
        self._classpath = classpath
        self._flags = flags
        self._settings = settings or "initLimit=10\nsyncLimit=5"

    def command(self) -> list[str]:
        """Write the configuration file and `myid`, and return the command line."""
        (self.directory / "data").mkdir(exist_ok=True)
        if self.seen:
            (self.directory / "data" / "myid").write_text(f"{self.server_id}\n")
        return zookeeper_command(
            self._java,
            self._classpath,
            self.directory,
            self.port,
            settings="\n".join([self._settings, *zookeeper_members(self.seen)]),
            flags=self._flags,
        )

    @property
    def log_directory(self) -> Path:
        """Directory of the transaction logs."""
        return self.directory / "data" / "version-2"


AnyServer = TypeVar("AnyServer", bound=Server)
Maker = Callable[[Place, Sequence[Place], Path], Server]
"""Creates a server from its ports, the members as it must see them, and its directory."""


class Ensemble:
    """All servers of an ensemble; they are stopped at the end of the `with` block."""

    def __init__(
        self,
        make: Maker,
        directory: Path,
        places: Sequence[Place],
        seen: Callable[[int], Sequence[Place]] | None = None,
    ) -> None:
        """`seen` returns the members as a server must see them; by default at their real ports."""
        self.servers = [
            make(
                place,
                places if seen is None else seen(place.server_id),
                directory / f"server-{place.server_id}",
            )
            for place in places
        ]

    def __enter__(self) -> Self:
        return self

    def __exit__(
        self,
        exc_type: type[BaseException] | None,
        exc: BaseException | None,
        traceback: TracebackType | None,
    ) -> None:
        self.stop()

    def start(self) -> None:
        """Start all servers and wait until all serve. Raises StartError."""
        self.launch()
        self.wait_until_serving()

    def launch(self) -> None:
        """Start all servers that are not running."""
        for each in self.servers:
            if not each.is_running:
                each.start()

    def stop(self) -> None:
        """Stop all servers, also if one of them fails to stop."""
        for each in self.servers:
            if each.is_suspended:
                each.send_signal(signal.SIGCONT)
            if each.is_running and each.process is not None:
                each.process.popen.terminate()
        for each in self.servers:
            each.stop()

    def kill(self) -> None:
        """Kill all servers (SIGKILL)."""
        for each in self.servers:
            each.kill()

    def wait_until_serving(self, timeout_s: float = START_S, *, equal: bool = False) -> None:
        """Wait until every server serves with the same leader. Raises StartError.

        With `equal`, also wait until all have the same zxid; there must be no writes meanwhile.
        """
        glances: list[Glance] = []

        def all_serve() -> bool:
            glances[:] = [each.glance() for each in self.servers]
            for each in self.servers:
                if not each.is_running:
                    raise each.problem("ended")
            modes = [each.mode for each in glances]
            is_equal = not equal or len({each.zxid for each in glances}) == 1
            return all(modes) and modes.count("leader") == 1 and is_equal

        def late() -> StartError:
            silent = [s for s, glance in zip(self.servers, glances, strict=True) if not glance.mode]
            first = (silent or self.servers)[0]
            return first.problem(f"does not serve after {timeout_s:g} s: {glances}")

        poll(all_serve, timeout_s, late)

    def leader(self) -> Server:
        """Return the leader. Raises StartError if there is none within `START_S`."""
        return leader_of(self.servers)

    def followers(self) -> list[Server]:
        """Return the voting followers, ordered by server id."""
        return [each for each in self.servers if each.glance().mode == "follower"]


def leader_of(servers: Sequence[AnyServer], pause_s: float = 0.005) -> AnyServer:
    """Wait for the server with the mode `leader`. Raises StartError."""
    return poll(
        lambda: next((each for each in servers if each.glance().mode == "leader"), None),
        START_S,
        lambda: servers[0].problem("has no leader"),
        pause_s=pause_s,
    )


def zkserver_maker(*flags: str) -> Maker:
    """Return a function that creates zkservers with additional flags."""
    return lambda place, seen, directory: Zkserver(place, seen, directory, flags)


def apache_maker(
    java: str, classpath: str, *, settings: str = "", flags: Sequence[str] = ()
) -> Maker:
    """Return a function that creates Apache ZooKeeper servers."""
    return lambda place, seen, directory: Apache(
        place,
        seen,
        directory,
        java=java,
        classpath=classpath,
        settings=settings,
        flags=flags,
    )


def cores() -> int:
    """Return the number of cores that this process can use."""
    return len(os.sched_getaffinity(0))
