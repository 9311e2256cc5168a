"""Drive the two command-line shells of ZooKeeper, one command at a time.

Each command is followed by a marker: a command with a known output. All output before that of the
marker belongs to the first command. The two shells need different markers.
"""

import contextlib
import os
import re
import select
import shutil
import subprocess
import time
from collections.abc import Callable
from pathlib import Path
from typing import Final

from tests.harness.originals import CLIENT_CLASS_PATH, TLS_FILES, key_store
from tests.harness.servers import Server

from .servers import SASL_USERS

ZKCLI: Final = Path("/usr/share/zookeeper/bin/zkCli.sh")
CLI_MT: Final = Path("/usr/lib/zookeeper/bin/cli_mt")
SECONDS: Final = 30.0
"""Maximum wait for one command."""
EVENT_SECONDS: Final = 5.0
"""Maximum wait for one event. It is sent before the reply to its command."""


class SilentShellError(Exception):
    """A shell did not print the expected output in time. The message contains its actual output."""


class Shell:
    """A shell in a child process; stdout and stderr are one stream of lines."""

    kind = ""

    def __init__(self, command: list[str], **variables: str) -> None:
        self._process = subprocess.Popen(
            command,
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            start_new_session=True,
            env={**os.environ, "LC_ALL": "C", "TZ": "UTC", **variables},
        )
        self._rest = b""
        self._ended = False

    def run(self, command: str) -> list[str]:
        """Run one command and return its output lines."""
        raise AssertionError(command)

    def send(self, command: str) -> None:
        """Send one command without waiting for its end."""
        self._write(command)

    def wait_for_event(self, *words: str) -> list[str]:
        """Return the lines up to and including the event that contains all words."""
        raise AssertionError(words)

    def quit(self) -> list[str]:
        """Let the shell exit, and return its remaining output lines."""
        self._write("quit")
        return self._lines_until(lambda _line: False)

    def kill(self) -> None:
        """Kill the process."""
        if self._process.poll() is None:
            self._process.kill()
        self._process.wait()
        for stream in (self._process.stdin, self._process.stdout):
            if stream is not None:
                with contextlib.suppress(OSError):
                    stream.close()

    def _write(self, *lines: str) -> None:
        assert self._process.stdin is not None
        with contextlib.suppress(BrokenPipeError):
            self._process.stdin.write("".join(line + "\n" for line in lines).encode())
            self._process.stdin.flush()

    def _lines_until(self, is_last: Callable[[str], bool], seconds: float = SECONDS) -> list[str]:
        """Return the lines up to and including the first one for which `is_last` is true.

        If there is none, return all lines until the shell exits.
        """
        lines: list[str] = []
        deadline = time.monotonic() + seconds
        while (line := self._line(deadline, lines)) is not None:
            lines.append(line)
            if is_last(line):
                break
        return lines

    def _line(self, deadline: float, so_far: list[str]) -> str | None:
        assert self._process.stdout is not None
        while b"\n" not in self._rest and not self._ended:
            left = deadline - time.monotonic()
            if left <= 0 or not select.select([self._process.stdout], [], [], left)[0]:
                text = "\n".join([*so_far, self._rest.decode(errors="replace")])
                raise SilentShellError(f"{self.kind} printed only:\n{text}")
            piece = os.read(self._process.stdout.fileno(), 65536)
            self._ended = not piece
            self._rest += piece
        if not self._rest:
            return None
        line, _, self._rest = self._rest.partition(b"\n")
        return line.decode(errors="replace").rstrip("\r")


class ZkCli(Shell):
    """Java's `zkCli.sh`. One thread runs commands, and another prints events on separate lines.

    The marker is `printwatches`, which also works without a session; it then prints an additional
    line. Events are stored until a script waits for them, because their order relative to the
    output of a command is random.
    """

    kind = "zkCli"
    _MARKER = "printwatches"
    _MARKER_ANSWER = "printwatches is "
    _NO_SESSION = "Not connected"

    def __init__(self, server: Server, way: str = "") -> None:
        if way == "tls":
            super().__init__(self._secure_command(server))
        elif way:
            user, password = ("jaasuser", SASL_USERS["jaasuser"]) if way == "sasl" else (way, way)
            jaas = server.directory / f"{way}-jaas.conf"
            module = "org.apache.zookeeper.server.auth.DigestLoginModule required"
            words = f'username="{user}" password="{password}"'
            jaas.write_text(f"Client {{ {module} {words}; }};\n")
            flags = f"-Djava.security.auth.login.config={jaas}"
            super().__init__(self._command(server), CLIENT_JVMFLAGS=flags)
        else:
            super().__init__(self._command(server))
        self._events: list[str] = []
        self._has_session = True

    def start(self) -> list[str]:
        """Wait until the session is open."""
        return [*self.run(""), *self.wait_for_event("SyncConnected", "None")]

    def run(self, command: str) -> list[str]:
        self._write(*([command] if command else []), self._MARKER)
        if command.split()[:1] in (["close"], ["connect"]):
            self._has_session = command != "close"
        lines = self._to_marker()
        if command == self._MARKER:  # the first answer belongs to the command itself
            lines += self._to_marker()
        return self._without_events(lines[:-1])

    def wait_for_event(self, *words: str) -> list[str]:
        others: list[str] = []
        while True:
            for event in self._events:
                if set(words) <= set(re.split(r"[ :]", event)):
                    self._events.remove(event)
                    return [*others, event]
            others += self._without_events(
                self._lines_until(lambda line: line.startswith("WatchedEvent "), EVENT_SECONDS)
            )
            if self._ended:
                return [*others, f"ended without {' '.join(words)}"]

    def quit(self) -> list[str]:
        lines = self._without_events(super().quit())
        unexpected = [event for event in self._events if "state:Closed" not in event]
        return [*lines, *(f"unexpected: {event}" for event in unexpected)]

    @staticmethod
    def _command(server: Server) -> list[str]:
        return [str(ZKCLI), "-server", server.address]

    @staticmethod
    def _secure_command(server: Server) -> list[str]:
        """Return the Java command of a TLS client. zkCli.sh cannot add the jars that TLS needs."""
        flags = {
            "clientCnxnSocket": "org.apache.zookeeper.ClientCnxnSocketNetty",
            "client.secure": "true",
            "ssl.keyStore.location": key_store(server.directory, "client"),
            "ssl.trustStore.location": TLS_FILES / "ca.pem",
        }
        properties = [f"-Dzookeeper.{name}={value}" for name, value in flags.items()]
        main = "org.apache.zookeeper.ZooKeeperMain"
        where = ["-server", server.secure_address]
        return ["java", *properties, "-cp", CLIENT_CLASS_PATH, main, *where]

    def _to_marker(self) -> list[str]:
        lines = self._lines_until(lambda line: line.startswith(self._MARKER_ANSWER))
        if not self._has_session:
            self._lines_until(lambda line: line == self._NO_SESSION)
        return lines

    def _without_events(self, lines: list[str]) -> list[str]:
        self._events += [line for line in lines if line.startswith("WatchedEvent ")]
        return [line for line in lines if line and not line.startswith(("WATCHER::", "WatchedEve"))]


class CShell(Shell):
    """The C client's `cli_mt`. One thread prints replies and events in their order of arrival.

    The marker is a `sync`, whose reply arrives after all earlier ones. The transcript therefore
    also shows whether an event arrived before the reply to the command that caused it.
    """

    kind = "cli_mt"

    def __init__(self, server: Server) -> None:
        super().__init__(["stdbuf", "-oL", str(CLI_MT), "-h", server.address])
        self._markers = 0

    def start(self) -> list[str]:
        """Wait until the session is open."""
        return self._lines_until(lambda line: "new session id" in line)

    def run(self, command: str) -> list[str]:
        self._markers += 1
        marker = f"[/marker-{self._markers}]: rc ="
        self._write(command, f"sync /marker-{self._markers}")
        return self._lines_until(lambda line: line.startswith(marker))

    def wait_for_event(self, *words: str) -> list[str]:
        return self._lines_until(
            lambda line: line.startswith("Watcher ") and set(words) <= set(line.split()),
            EVENT_SECONDS,
        )

    def _lines_until(self, is_last: Callable[[str], bool], seconds: float = SECONDS) -> list[str]:
        lines = super()._lines_until(is_last, seconds)
        return [line for line in lines if "/marker-" not in line]


def open_shell(words: str, server: Server) -> Shell:
    """Open the shell of a `session` line: its kind, and how it authenticates."""
    kind, _, way = words.partition(" ")
    if kind == CShell.kind:
        return CShell(server)
    assert kind == ZkCli.kind, words
    return ZkCli(server, way)


def missing() -> str | None:
    """Return what is missing on this machine to run the shells, or None."""
    for path, package in ((ZKCLI, "zookeeper"), (CLI_MT, "zookeeper-bin")):
        if not path.exists():
            return f"no {path} (Debian package {package})"
    for program in ("java", "stdbuf"):
        if shutil.which(program) is None:
            return f"no {program}"
    return None
