"""launcher.py COMMAND...: runs the JVM of the tests, and forks kbroker and zkserver for it.

It is the first process of new namespaces, so its end also ends all servers. No test pays for the
servers' imports. A request is one line with tabs between program, log file, LISTENER=USER[,...]
and the arguments. The answer is the process id, and then the program's stdout.
"""

import contextlib
import gc
import importlib
import os
import pkgutil
import signal
import socket
import subprocess
import sys

from duolog_protocol.kafka import codec
from kbroker.config import BrokerConfig
from kbroker.server.control.every_broker.broker_settings import BrokerSettings
from kbroker.server.network.authorizer import ConnectionAuthorizer

PORT = 7000


def name_anonymous_clients(users):
    """Stand for the tests' `principal.builder.class`, which names a client after its listener."""
    admit = ConnectionAuthorizer._admit
    ConnectionAuthorizer._admit = lambda self, user: admit(
        self, users.get(self._listener.name, user)
    )


def become_server(connection):
    program, log, users, *arguments = connection.makefile().readline().rstrip("\n").split("\t")
    os.dup2(connection.fileno(), 1)
    os.dup2(os.open(log, os.O_WRONLY | os.O_CREAT | os.O_APPEND), 2)
    print(os.getpid(), flush=True)
    if users:
        name_anonymous_clients(dict(each.split("=", 1) for each in users.split(",")))
    sys.argv = [program, *arguments]
    return importlib.import_module(f"{program}.__main__").main()


def warm_up():
    """Do once what each server would do at its start or at a first request."""
    for name in ("duolog_runtime", "duolog_protocol", "kbroker", "zkserver"):
        for module in pkgutil.walk_packages(importlib.import_module(name).__path__, f"{name}."):
            if ".windows." in module.name:
                continue
            with contextlib.suppress(ImportError):
                importlib.import_module(module.name)
    for name in ("structlog", "uvloop", "concurrent.futures.thread", "encodings.idna"):
        importlib.import_module(name)
    BrokerSettings(config := BrokerConfig(data="/"))
    for layout in codec.KAFKA_APIS.values():
        codec._compile(layout, layout.max_version, config.max_request_elements)
    gc.freeze()


def main():
    assert os.getpid() == 1, "the launcher needs its own namespaces: use `make kafka-suite`"
    subprocess.run(["ip", "link", "set", "lo", "up"], check=True)
    subprocess.run(["mount", "-t", "tmpfs", "tmpfs", "tmp"], check=True)
    os.chdir("tmp")
    server = socket.create_server(("127.0.0.1", PORT))
    if os.fork():
        server.close()
        return subprocess.call(sys.argv[1:])
    warm_up()
    signal.signal(signal.SIGCHLD, signal.SIG_IGN)
    while True:
        connection, _ = server.accept()
        if os.fork() == 0:
            server.close()
            signal.signal(signal.SIGCHLD, signal.SIG_DFL)
            return become_server(connection)
        connection.close()


if __name__ == "__main__":
    sys.exit(main())
