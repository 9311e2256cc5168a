"""Coordination servers as child processes: Apache ZooKeeper or zkserver.

Both get equal settings, and run standalone or as an ensemble. This module and the parts of the
harness that it uses need only the standard library, because they also run in kazoo's environment.
"""

from __future__ import annotations

import atexit
import os
import shutil
import tempfile
from collections.abc import Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from tests.harness import ROOT, ensembles
from tests.harness.ensembles import Place, free_places
from tests.harness.originals import installed_zookeeper, zookeeper_problem
from tests.harness.ports import free_ports

TLS_FILES: Final = ROOT / "tests" / "data" / "tls"
SUPER_DIGEST: Final = "super:D/InIHSb7yEEbrWz8b9l71RjZJU="
"""`super:test`, as in kazoo's test suite."""
SASL_USERS: Final = {"super": "super_secret", "jaasuser": "jaas_password"}
KINDS: Final = ("ours", "apache")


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
    """A server in a temporary directory, with the methods that kazoo's test suite calls."""

    def __init__(self, kind: str, settings: Settings, place: Place, seen: Sequence[Place]) -> None:
        """`seen` contains all members including this one; it is empty for a standalone server."""
        assert kind in KINDS, kind
        self.settings = settings
        self.directory = Path(tempfile.mkdtemp(prefix=f"compat-{kind}-"))
        self.client_port = place.client_port
        (self.secure_port,) = free_ports(1)
        self.address = f"127.0.0.1:{self.client_port}"
        self.secure_address = f"127.0.0.1:{self.secure_port}"
        self._server = (self._ours if kind == "ours" else self._apache)(place, seen)
        atexit.register(self.destroy)

    @property
    def running(self) -> bool:
        """Whether the process is running."""
        return self._server.is_running

    def run(self) -> None:
        """Start the server and wait until it serves clients. Raises StartError."""
        self.launch()
        self.wait()

    def launch(self) -> None:
        """Start the process, unless it is running."""
        if not self.running:
            self._server.start()

    def wait(self) -> None:
        """Wait until the server serves clients. Raises StartError."""
        assert self._server.process is not None, "the server is not started"
        self._server.process.wait_for(lambda: bool(self._server.glance().mode))

    def stop(self) -> None:
        """Stop the process and keep its data."""
        self._server.stop()

    def forget(self) -> None:
        """Stop the process and remove its data."""
        self._server.stop()
        self._server.forget()

    def destroy(self) -> None:
        """Kill the process and remove its directory."""
        self._server.kill()
        shutil.rmtree(self.directory, ignore_errors=True)

    def get_logs(self) -> list[str]:
        """Return the last log lines of the server."""
        process = self._server.process
        return process.log.read_text(errors="replace").splitlines(True)[-100:] if process else []

    def __enter__(self) -> Server:
        self.run()
        return self

    def __exit__(self, *_error: object) -> None:
        self.destroy()

    def _apache(self, place: Place, seen: Sequence[Place]) -> ensembles.Server:
        settings = self.settings
        lines = [
            f"tickTime={settings.tick_ms}",
            f"extendedTypesEnabled={str(settings.extended_types).lower()}",
            f"enforceQuota={str(settings.enforce_quota).lower()}",
        ]
        properties = [
            "-Dfile.encoding=UTF-8",
            "-Djava.awt.headless=true",
            f"-Dzookeeper.log.dir={self.directory}",
            f"-Dreadonlymode.enabled={str(bool(seen)).lower()}",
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
        if seen:
            lines += ["initLimit=10", "syncLimit=5"]
            lines += ["reconfigEnabled=true", "standaloneEnabled=false"]
        make = ensembles.apache_maker(
            *installed_zookeeper(), settings="\n".join(lines), flags=properties
        )
        return make(place, seen, self.directory)

    def _ours(self, place: Place, seen: Sequence[Place]) -> ensembles.Server:
        settings = self.settings
        arguments = [
            *("--tick-ms", str(settings.tick_ms)),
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
        if seen:
            arguments += ["--read-only-after-ms", "2000"]
        found = ensembles.Zkserver(place, seen, self.directory, arguments)
        found.python = os.environ.get("COMPAT_PYTHON", found.python)
        return found


def server(kind: str, settings: Settings | None = None) -> Server:
    """Create a server of the given kind without starting it."""
    return Server(kind, settings or Settings(), free_places(1)[0], ())


def ensemble(kind: str, count: int, settings: Settings | None = None) -> list[Server]:
    """Create an ensemble. Launch all members before waiting for one."""
    places = free_places(count)
    return [Server(kind, settings or Settings(), place, places) for place in places]


def key_store(directory: Path, name: str) -> Path:
    """Write a key and its certificate to a file that only the owner can read."""
    path = directory / f"{name}-keystore.pem"
    path.touch(mode=0o600)
    path.write_text("".join((TLS_FILES / f"{name}{end}").read_text() for end in (".key", ".pem")))
    return path


def missing(kind: str) -> str | None:
    """Return what is missing on this machine to start this kind of server, or None."""
    return zookeeper_problem() if kind == "apache" else None
