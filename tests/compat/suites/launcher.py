"""Runs the JVM of the tests, and forks servers for it.

A launcher is the first process of new namespaces, so its end also ends all servers. No test pays
for the servers' imports. A request is one line with tabs between program, log file, a text for the
suite's `prepare`, and the arguments. The answer is the process id, and then the program's stdout.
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

PORT = 7000


def import_packages(*names):
    """Import what a server would import at its start or at a first request."""
    for name in ("duolog_runtime", "duolog_protocol", *names):
        for module in pkgutil.walk_packages(importlib.import_module(name).__path__, f"{name}."):
            if ".windows." in module.name:
                continue
            with contextlib.suppress(ImportError):
                importlib.import_module(module.name)
    for name in ("structlog", "uvloop", "concurrent.futures.thread", "encodings.idna"):
        importlib.import_module(name)


def launch(warm_up, prepare):
    """Run the command in `sys.argv`. `warm_up` runs once, and `prepare` in each new server."""
    assert os.getpid() == 1, "the launcher needs its own namespaces: use the suite's make target"
    subprocess.run(["ip", "link", "set", "lo", "up"], check=True)
    subprocess.run(["mount", "-t", "tmpfs", "tmpfs", "tmp"], check=True)
    os.chdir("tmp")
    server = socket.create_server(("127.0.0.1", PORT))
    if os.fork():
        server.close()
        return subprocess.call(sys.argv[1:])
    warm_up()
    gc.freeze()
    signal.signal(signal.SIGCHLD, signal.SIG_IGN)
    while True:
        connection, _ = server.accept()
        if os.fork() == 0:
            server.close()
            signal.signal(signal.SIGCHLD, signal.SIG_DFL)
            return _become_server(connection, prepare)
        connection.close()


def _become_server(connection, prepare):
    program, log, text, *arguments = connection.makefile().readline().rstrip("\n").split("\t")
    os.dup2(connection.fileno(), 1)
    os.dup2(os.open(log, os.O_WRONLY | os.O_CREAT | os.O_APPEND), 2)
    print(os.getpid(), flush=True)
    prepare(text)
    sys.argv = [program, *arguments]
    return importlib.import_module(f"{program}.__main__").main()
