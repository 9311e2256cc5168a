"""Find Apache ZooKeeper and Java on this machine.

`DUOLOG_ZOOKEEPER_CLASSPATH` and `JAVA` take precedence, as in `bench`. Otherwise the Debian package
`zookeeper` is used. `tests.harness.originals` starts the server.
"""

from __future__ import annotations

import os
import shutil
from pathlib import Path
from typing import Final

from tests.harness.originals import ORIGINALS

JAR: Final = Path("/usr/share/java/zookeeper.jar")
"""The jar of the Debian package. Its manifest names most of the jars that it needs."""
CLIENT_CLASS_PATH: Final = ":".join(
    [
        *("/etc/zookeeper/conf", str(JAR)),
        *(str(JAR.with_name(f"netty-{name}.jar")) for name in ("codec", "resolver")),  # for TLS
    ]
)
_SERVER_JARS: Final = ("slf4j-simple", "servlet-api")
"""Without a logger the server writes no log; the HTTP port needs the servlet API."""


def classpath() -> str | None:
    """Return the class path of the server, or None if it is not installed."""
    found = os.environ.get(ORIGINALS["zookeeper_classpath"].variable)
    if found or not JAR.exists():
        return found or None
    return ":".join([CLIENT_CLASS_PATH, *(str(JAR.with_name(f"{x}.jar")) for x in _SERVER_JARS)])


def java() -> str:
    """Return the command that starts Java."""
    return os.environ.get("JAVA", "java")


def problem() -> str | None:
    """Return why Apache ZooKeeper cannot be started, or None if it can."""
    if classpath() is None:
        return (
            "Apache ZooKeeper is missing: install the Debian package zookeeper, or set "
            f"{ORIGINALS['zookeeper_classpath'].variable} to its class path"
        )
    if shutil.which(java()) is None:
        return f"{java()} is missing: install Java 17, or set JAVA"
    return None
