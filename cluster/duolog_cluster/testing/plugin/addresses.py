"""The addresses of `--duolog-cluster`, which are the same for all clusters of a run of pytest."""

import os
import re
import socket
from contextlib import suppress
from typing import Any

import pytest

from ...ports import claim, free_ports
from ..variables import address_variables, changes_for


class SuiteAddresses:
    """Chooses the ports, and sets the environment variables until pytest ends."""

    def __init__(self, config: pytest.Config, options: Any) -> None:
        port = 9092 if options.duolog_port is None else options.duolog_port
        zk_port = port and 2181 if options.duolog_zk_port is None else options.duolog_zk_port
        given = {"port": port, "zk_port": zk_port, "registry_port": options.duolog_registry_port}
        if any(given.values()) and getattr(options, "numprocesses", 0) not in (None, 0, 1):
            raise pytest.UsageError("workers cannot share a port: use -n0, or --duolog-port=0")
        self.ports = {name: x or _free_port() for name, x in given.items() if x is not None}
        names = "bootstrap_servers", "zookeeper", "schema_registry_url"
        hosts = "127.0.0.1", "127.0.0.1", "http://127.0.0.1"
        known = {n: f"{h}:{p}" for n, h, p in zip(names, hosts, self.ports.values(), strict=False)}
        self._variables = address_variables(known["bootstrap_servers"], known["zookeeper"])
        if url := known.get("schema_registry_url"):
            self._variables["SCHEMA_REGISTRY_URL"] = url
        for each in options.duolog_env or ():
            name, _, value = each.partition("=")
            for key, text in (known | self.ports).items():
                value = value.replace(f"{{{key}}}", str(text))
            if not (name and value) or re.search(r"\{\w*}", value):
                keys = ", ".join(f"{{{key}}}" for key in known | self.ports)
                raise pytest.UsageError(
                    f"--duolog-env takes NAME=TEXT, where TEXT may contain any of {keys}; got "
                    f"{each}"
                )
            self._variables[name] = value
        config.add_cleanup((patch := pytest.MonkeyPatch()).undo)
        for name, text in changes_for(self._variables).items():
            if text is None:
                patch.delenv(name, raising=False)
            else:
                patch.setenv(name, text)
        self.check()

    def check(self) -> None:
        """Raise UsageError if a port has a server, or if the suite has replaced an address."""
        for name, port in self.ports.items():
            option = f"--duolog-{name.replace('_', '-')}"
            if not 0 < port < 65536:
                raise pytest.UsageError(f"{option} takes a port, or 0 for a free one; got {port}")
            for host in "127.0.0.1", "::1":  # clients try both for `localhost`
                with suppress(OSError), socket.create_connection((host, port), timeout=1):
                    raise pytest.UsageError(
                        f"port {port} of {host} is in use, and the tests could reach that server: "
                        f"stop it, or use {option}=0 if the tests read the address from a variable"
                    )
        for name, value in self._variables.items():
            actual = os.environ.get(name, value)
            if value not in (actual, actual.replace("localhost", "127.0.0.1")):
                raise pytest.UsageError(
                    f"{name} was changed from {value} to {actual}, so the tests could reach "
                    "another server: remove that setting, or allow it with "
                    f"--duolog-env={name}={actual}"
                )


def _free_port() -> int:
    """Return the first of three free ports, because a mark can ask for more servers."""
    [port] = free_ports(1)
    return port if claim(port + 1) and claim(port + 2) else _free_port()
