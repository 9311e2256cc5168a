"""Coordination servers as child processes: Apache ZooKeeper or zkserver.

All comparisons of the two start their servers here, on loopback and with equal settings, standalone
or as an ensemble. This module and the parts of `bench` that it uses need only the standard library,
because it also runs in kazoo's environment.
"""

from __future__ import annotations

import atexit
import contextlib
import os
import shutil
import signal
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from tests.harness import apache_zookeeper as apache_support
from tests.harness.ensembles import Place, ask, free_places, zkserver_members, zookeeper_members
from tests.harness.originals import zookeeper_command
from tests.harness.processes import free_ports

ROOT: Final = Path(__file__).resolve().parents[2]
SOURCE_ROOTS: Final = ("protocol", "runtime", "client", "zkserver", "kbroker", "cluster")
TLS_FILES: Final = ROOT / "tests" / "data" / "tls"
SUPER_DIGEST: Final = "super:D/InIHSb7yEEbrWz8b9l71RjZJU="
"""`super:test`, as in kazoo's test suite."""
SASL_USERS: Final = {"super": "super_secret", "jaasuser": "jaas_password"}
START_SECONDS: Final = 60.0
STOP_SECONDS: Final = 20.0
KINDS: Final = ("ours", "apache")


class ServerFailedError(Exception):
    """A server ended, or did not become ready in time."""


@dataclass(frozen=True, slots=True)
class Settings:
    """Settings that both kinds of servers get in their own form."""

    tick_ms: int = 2000
    tls: bool = False
    """Also accept TLS on `secure_port`, from clients with a certificate of TLS_FILES."""
    sasl: bool = False
    """Accept SASL DIGEST-MD5 with the users of SASL_USERS."""
    enforce_quota: bool = False
    extended_types: bool = True
    """Enable containers and TTL nodes."""


class Server:
    """A server process with its own data directory, which remains after `stop`."""

    kind = ""

    def __init__(self, settings: Settings) -> None:
        self.settings = settings
        self.place = Place(1, 0, 0, 0)
        self.ensemble: list[Server] = []
        """All members including this one; empty if the server is standalone."""
        self.directory = Path(tempfile.mkdtemp(prefix=f"compat-{self.kind}-"))
        self.client_port, self.secure_port = free_ports(2)
        self._process: subprocess.Popen[bytes] | None = None
        atexit.register(self.destroy)

    @property
    def address(self) -> str:
        """HOST:PORT for plain connections."""
        return f"127.0.0.1:{self.client_port}"

    @property
    def secure_address(self) -> str:
        """HOST:PORT for TLS connections."""
        return f"127.0.0.1:{self.secure_port}"

    @property
    def running(self) -> bool:
        """Whether the process is running."""
        return self._process is not None and self._process.poll() is None

    @property
    def pid(self) -> int:
        """Process id of the running server."""
        assert self._process is not None, f"{self.kind} is not started"
        return self._process.pid

    def command(self) -> tuple[Sequence[str], Mapping[str, str]]:
        """Return the command line and additional environment variables."""
        raise AssertionError(f"{type(self).__name__} has no command")

    def run(self) -> None:
        """Start the server and wait until it serves clients. Raises ServerFailedError."""
        self.launch()
        self.wait()

    def wait(self) -> None:
        """Wait until the server serves clients. Raises ServerFailedError."""
        assert self._process is not None, f"{self.kind} is not started"
        wait_while_running(self._process, lambda: bool(self.mode), self.get_logs)

    @property
    def mode(self) -> str:
        """One of leader, follower, observer, standalone; empty while the server does not serve."""
        _, mark, rest = ask(self.client_port, "srvr").partition("Mode: ")
        return rest.split()[0] if mark else ""

    def launch(self) -> None:
        """Start the process, unless it is running."""
        if self.running:
            return
        arguments, environment = self.command()
        with (self.directory / "log").open("ab") as log:
            self._process = subprocess.Popen(
                list(arguments),
                stdin=subprocess.DEVNULL,
                stdout=log,
                stderr=log,
                cwd=self.directory,
                env={**os.environ, **environment},
                start_new_session=True,
            )

    def stop(self, how: signal.Signals = signal.SIGTERM) -> None:
        """Stop the process and keep its data."""
        if self._process is None:
            return
        with contextlib.suppress(ProcessLookupError):
            self._process.send_signal(how)
        try:
            self._process.wait(STOP_SECONDS)
        except subprocess.TimeoutExpired:
            self._process.kill()
            self._process.wait()
        self._process = None

    def destroy(self) -> None:
        """Kill the process and remove its directory."""
        self.stop(signal.SIGKILL)
        shutil.rmtree(self.directory, ignore_errors=True)

    def forget(self) -> None:
        """Stop the process and remove its data."""
        self.stop()
        shutil.rmtree(self.directory / "data", ignore_errors=True)

    def reset(self) -> None:
        """Restart the server without data."""
        self.forget()
        self.run()

    def get_logs(self, num_lines: int = 100) -> list[str]:
        """Return the last log lines of the server."""
        try:
            text = (self.directory / "log").read_text(errors="replace")
        except OSError:
            return []
        return text.splitlines(keepends=True)[-num_lines:]

    def __enter__(self) -> Server:
        self.run()
        return self

    def __exit__(self, *_error: object) -> None:
        self.destroy()


class Apache(Server):
    """Apache ZooKeeper 3.8."""

    kind = "apache"

    def command(self) -> tuple[Sequence[str], Mapping[str, str]]:
        settings = self.settings
        data = self.directory / "data"
        data.mkdir(exist_ok=True)
        lines = [
            f"tickTime={settings.tick_ms}",
            f"extendedTypesEnabled={str(settings.extended_types).lower()}",
            f"enforceQuota={str(settings.enforce_quota).lower()}",
        ]
        properties = [
            "-Dfile.encoding=UTF-8",
            "-Djava.awt.headless=true",
            f"-Dzookeeper.log.dir={self.directory}",
            f"-Dreadonlymode.enabled={str(bool(self.ensemble)).lower()}",
            f"-Dzookeeper.DigestAuthenticationProvider.superDigest={SUPER_DIGEST}",
        ]
        if settings.tls:
            lines += [
                "serverCnxnFactory=org.apache.zookeeper.server.NettyServerCnxnFactory",
                f"secureClientPort={self.secure_port}",
                f"ssl.keyStore.location={key_store(self.directory, 'server')}",
                f"ssl.trustStore.location={TLS_FILES / 'ca.pem'}",
            ]
        if settings.sasl:
            lines.append(
                "authProvider.1=org.apache.zookeeper.server.auth.SASLAuthenticationProvider"
            )
            users = "\n".join(f'    user_{name}="{word}"' for name, word in SASL_USERS.items())
            module = "org.apache.zookeeper.server.auth.DigestLoginModule"
            jaas = self.directory / "jaas.conf"
            jaas.write_text(f"Server {{\n    {module} required\n{users};\n}};\n")
            properties.append(f"-Djava.security.auth.login.config={jaas}")
        if self.ensemble:
            (data / "myid").write_text(f"{self.place.server_id}\n")
            lines += ["initLimit=10", "syncLimit=5"]
            lines += ["reconfigEnabled=true", "standaloneEnabled=false"]
            lines += zookeeper_members([each.place for each in self.ensemble])
        classpath = apache_support.classpath()
        assert classpath is not None, apache_support.problem()
        command = zookeeper_command(
            apache_support.java(),
            classpath,
            self.directory,
            self.client_port,
            settings="\n".join(lines),
            flags=properties,
        )
        return command, {}


class Ours(Server):
    """zkserver of this source tree."""

    kind = "ours"

    def command(self) -> tuple[Sequence[str], Mapping[str, str]]:
        settings = self.settings
        arguments = [
            os.environ.get("COMPAT_PYTHON", sys.executable),
            *("-m", "zkserver"),
            *("--port", str(self.client_port)),
            *("--data", str(self.directory / "data")),
            *("--tick-ms", str(settings.tick_ms)),
            *("--max-connections-per-address", "0"),
            *("--super-digests", SUPER_DIGEST),
            f"--enforce-quota={str(settings.enforce_quota).lower()}",
        ]
        if settings.tls:
            arguments += [
                *("--tls-certificate-file", str(key_store(self.directory, "server"))),
                *("--tls-ca-file", str(TLS_FILES / "ca.pem")),
                *("--tls-client-auth", "need"),
                *("--tls-port", str(self.secure_port)),
            ]
        if settings.sasl:
            users = self.directory / "sasl-users"
            users.touch(mode=0o600)
            users.write_text("".join(f"{name}={word}\n" for name, word in SASL_USERS.items()))
            arguments += ["--sasl-users-file", str(users)]
        if self.ensemble:
            members = zkserver_members([each.place for each in self.ensemble])
            arguments += [
                *("--server-id", str(self.place.server_id), "--ensemble-id", "1"),
                *("--read-only-after-ms", "2000"),
                *("--servers", members),
            ]
        path = os.pathsep.join(str(ROOT / each) for each in SOURCE_ROOTS)
        return arguments, {"PYTHONPATH": path}


def server(kind: str, settings: Settings | None = None) -> Server:
    """Create a server of the given kind without starting it."""
    assert kind in KINDS, kind
    return (Ours if kind == "ours" else Apache)(settings or Settings())


def ensemble(
    kind: str, count: int, settings: Settings | None = None, observers: int = 0
) -> list[Server]:
    """Create an ensemble: voters, then observers. Launch all members before waiting for one."""
    members = [server(kind, settings) for _ in range(count + observers)]
    for each, place in zip(members, free_places(count, observers), strict=True):
        each.place, each.client_port = place, place.client_port
        each.ensemble = members
    return members


def key_store(directory: Path, name: str) -> Path:
    """Write a key and its certificate to a file that only the owner can read."""
    path = directory / f"{name}-keystore.pem"
    path.touch(mode=0o600)
    path.write_text("".join((TLS_FILES / f"{name}{end}").read_text() for end in (".key", ".pem")))
    return path


def missing(kind: str) -> str | None:
    """Return what is missing on this machine to start this kind of server, or None."""
    return apache_support.problem() if kind == "apache" else None


def wait_while_running(
    process: subprocess.Popen[bytes],
    condition: Callable[[], bool],
    words: Callable[[], list[str]],
    seconds: float = START_SECONDS,
) -> None:
    """Wait until the condition is true. Raises ServerFailedError if the process ends, or after
    `seconds`."""
    deadline = time.monotonic() + seconds
    while not condition():
        with contextlib.suppress(subprocess.TimeoutExpired):
            code = process.wait(0.05)
            raise ServerFailedError(f"ended with status {code}:\n{''.join(words())}")
        if time.monotonic() > deadline:
            raise ServerFailedError(f"not ready within {seconds} s:\n{''.join(words())}")
