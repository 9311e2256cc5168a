"""Coordination servers as child processes: Apache ZooKeeper or zkserver.

Both get equal settings, and run standalone or as an ensemble. This module and the parts of the
harness that it uses need only the standard library, because they also run in kazoo's environment.
"""

import os
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Final

from tests.harness.ensembles import Zkserver
from tests.harness.originals import TLS_FILES, ApacheZooKeeper, key_store, zookeeper_problem
from tests.harness.servers import Server

SUPER_DIGEST: Final = "super:D/InIHSb7yEEbrWz8b9l71RjZJU="
"""`super:test`, as in kazoo's test suite."""
SASL_USERS: Final = {"super": "super_secret", "jaasuser": "jaas_password"}


def _apache(*where, tls=False, sasl=False, enforce_quota=False) -> Server:
    server = ApacheZooKeeper(*where)
    server.settings = {"extendedTypesEnabled": "true", "enforceQuota": str(enforce_quota).lower()}
    server.flags = [
        "-Dfile.encoding=UTF-8",
        "-Djava.awt.headless=true",
        f"-Dzookeeper.log.dir={server.directory}",
        f"-Dzookeeper.DigestAuthenticationProvider.superDigest={SUPER_DIGEST}",
    ]

    if tls:
        server.enable_tls()
    if sasl:
        server.enable_sasl(SASL_USERS)
    if server.seen:
        server.settings |= {"reconfigEnabled": "true", "standaloneEnabled": "false"}
        server.flags.append("-Dreadonlymode.enabled=true")
    return server


def _ours(*where, tls=False, sasl=False, enforce_quota=False) -> Server:
    server = Zkserver(*where, settings={"tick-ms": 2000, "super-digests": SUPER_DIGEST})
    server.settings["enforce-quota"] = str(enforce_quota).lower()
    server.python = os.environ.get("COMPAT_PYTHON", server.python)

    if tls:
        server.settings |= {
            "tls-certificate-file": key_store(server.directory, "server"),
            "tls-ca-file": TLS_FILES / "ca.pem",
            "tls-client-auth": "need",
            "tls-port": server.secure_port,
        }
    if sasl:
        users = server.directory / "sasl-users"
        users.touch(mode=0o600)
        users.write_text("".join(f"{name}={word}\n" for name, word in SASL_USERS.items()))
        server.settings["sasl-users-file"] = users
    if server.seen:
        server.settings["read-only-after-ms"] = 2000
    return server


KINDS: Final = {"ours": _ours, "apache": _apache}
"""With `tls`, clients need a certificate of TLS_FILES. `sasl` enables DIGEST-MD5 for SASL_USERS."""


@contextmanager
def server(kind: str, **features: bool) -> Iterator[Server]:
    """Run a standalone server in a temporary directory."""
    with tempfile.TemporaryDirectory() as folder, KINDS[kind](Path(folder), **features) as made:
        yield made.run()


def missing(kind: str) -> str | None:
    """Return what is missing on this machine to start this kind of server, or None."""
    return zookeeper_problem() if kind == "apache" else None
