"""Servers on fixed loopback ports, which a test can kill, suspend and restart with their data.

A subclass of `Server` turns settings into the command line of one program: `Zkserver`, `Kbroker`,
`ApacheZooKeeper` or `ApacheKafka`. A `ServerGroup` runs several servers together.
"""

import shutil
import signal
import sys
from collections.abc import Iterable, Mapping, Sequence
from functools import cached_property
from pathlib import Path
from typing import Final, NamedTuple, Self

from .ports import ask, free_ports
from .processes import START_S, Process
from .waits import poll

SERVING: Final = ("leader", "follower", "observer", "standalone")
Settings = Mapping[str, object]


class Place(NamedTuple):
    """The id and the ports of one server."""

    server_id: int
    client_port: int
    peer_port: int
    election_port: int
    """Only Apache ZooKeeper elects on a port of its own, so other servers have this one spare."""
    is_observer: bool = False

    @property
    def role(self) -> str:
        return "observer" if self.is_observer else "participant"


def free_places(count: int, observers: int = 0) -> list[Place]:
    """Choose ports for servers 1, 2, ...: first the voters, then the observers."""
    total = count + observers
    ports = iter(free_ports(3 * total))
    return [
        Place(at + 1, next(ports), next(ports), next(ports), at >= count) for at in range(total)
    ]


def as_flags(settings: Settings) -> list[str]:
    """Return settings such as `broker.id` as flags of zkserver or kbroker."""
    return [f"--{name.replace('.', '-')}={value}" for name, value in settings.items()]


class Glance(NamedTuple):
    """The state that a server reports."""

    mode: str
    """One of `SERVING`; empty while the server does not serve."""
    zxid: int
    """Zxid of the last applied transaction."""

    @property
    def epoch(self) -> int:
        return self.zxid >> 32


NOT_SERVING: Final = Glance("", 0)


class Server(Process):
    """A process that `start` creates, each time with the current settings and the same data."""

    name = ""
    start_s: float = START_S

    def __init__(
        self,
        directory: Path,
        place: Place | None = None,
        seen: Sequence[Place] = (),
        *,
        settings: Settings | None = None,
        flags: Sequence[str] = (),
    ) -> None:
        """`seen` lists the members of the quorum, at the addresses that this server must use.

        It is empty for a standalone server. A test can list the ports of proxies there.
        """
        super().__init__([], directory / "server.log")
        directory.mkdir(parents=True, exist_ok=True)
        self.directory = directory
        self.log_directory = directory / "data"
        """Directory of the transaction log or the partitions."""

        self.place = place or free_places(1)[0]
        self.server_id = self.place.server_id
        self.port = self.place.client_port
        self.address = f"127.0.0.1:{self.port}"
        self.seen = seen

        self.python = sys.executable
        self.settings = dict(settings or {})
        self.flags = list(flags)
        self.more_flags: Sequence[str] = ()
        """Flags that a test replaces between starts."""
        self.is_suspended = False

    @cached_property
    def secure_port(self) -> int:
        """A second port for clients, for settings that enable TLS or SASL."""
        return free_ports(1)[0]

    @property
    def secure_address(self) -> str:
        return f"127.0.0.1:{self.secure_port}"

    def prepare(self) -> None:
        """Write the files that the program needs before it starts."""

    def command_line(self) -> list[str]:
        raise AssertionError(f"{type(self).__name__} has no command")

    def start(self) -> Self:
        """Start the process without waiting for it."""
        assert not self.is_running, f"server {self.server_id} is already running"
        self.prepare()
        self.is_suspended = False
        self._spawn([*self.command_line(), *self.more_flags])
        return self

    def run(self) -> Self:
        """Start the process unless it is running, and wait until it serves. Raises StartError."""
        if not self.is_running:
            self.start()
        self.wait_until_serving()
        return self

    def wait_until_serving(self) -> None:
        """Raises StartError."""
        self.wait_for(lambda: bool(self.glance().mode), self.start_s)

    def glance(self) -> Glance:
        """Query the server with the four-letter word `srvr`."""
        text = ask(self.port, "srvr") if self.is_running and not self.is_suspended else ""
        fields = dict(line.split(": ", 1) for line in text.splitlines() if ": " in line)
        mode = fields.get("Mode", "")
        return Glance(mode, int(fields["Zxid"], 16)) if mode in SERVING else NOT_SERVING

    def send_signal(self, number: signal.Signals) -> None:
        if self.is_running:
            self.is_suspended = number == signal.SIGSTOP
            self.popen.send_signal(number)

    def kill(self) -> None:
        super().kill()
        self.is_suspended = False

    def stop(self) -> None:
        if self.is_suspended:
            self.send_signal(signal.SIGCONT)
        super().stop()

    def forget(self) -> None:
        """Delete the data. An ensemble in which a quorum does this loses writes."""
        assert not self.is_running, f"server {self.server_id} is running"
        shutil.rmtree(self.directory / "data", ignore_errors=True)


class ServerGroup[AnyServer: Server]:
    """Servers that serve during a `with` block, and are killed at its end."""

    def __init__(self, servers: Iterable[AnyServer]) -> None:
        self.servers = list(servers)

    def __enter__(self) -> Self:
        try:
            self.start()
        except BaseException:
            self.kill()
            raise
        return self

    def __exit__(self, *_error: object) -> None:
        self.kill()

    @property
    def address(self) -> str:
        return ",".join(server.address for server in self.servers)

    @property
    def running_ids(self) -> set[int]:
        return {server.server_id for server in self.servers if server.is_running}

    def server(self, server_id: int) -> AnyServer:
        return next(server for server in self.servers if server.server_id == server_id)

    def start(self) -> None:
        """Start the stopped servers, and wait until all serve. Raises StartError."""
        self.launch()
        self.wait_until_serving()

    def launch(self) -> None:
        """Start the stopped servers without waiting for them."""
        stopped = [server for server in self.servers if not server.is_running]

        # Benchmarks measure from the first start, which must not include formatting the others.
        for server in stopped:
            server.prepare()
        for server in stopped:
            server.start()

    def wait_until_serving(self) -> None:
        for server in self.servers:
            server.wait_until_serving()

    def stop(self) -> None:
        """Stop all servers cleanly and at the same time."""
        for server in self.servers:
            server.send_signal(signal.SIGCONT)
            server.send_signal(signal.SIGTERM)
        for server in self.servers:
            server.stop()

    def kill(self) -> None:
        """Kill all servers (SIGKILL), the last one first."""
        for server in reversed(self.servers):
            server.kill()

    def leader(self, pause_s: float = 0.005) -> AnyServer:
        """Wait for the server with the mode `leader`. Raises StartError."""
        return poll(
            lambda: next((x for x in self.servers if x.glance().mode == "leader"), None),
            START_S,
            lambda: self.servers[0].problem("has no leader"),
            pause_s=pause_s,
        )

    def logs(self) -> str:
        return "".join(server.log.read_text(errors="replace") for server in self.servers)
