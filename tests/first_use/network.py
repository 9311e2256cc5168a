"""A network in which the default ports of the servers are free."""

import socket
import subprocess
from contextlib import contextmanager

DEFAULT_PORTS = (2181, 2182, 2183, 8080, 8081, 9092, 9093, 9094)


@contextmanager
def free_default_ports():
    """Yield the words before a command that run it in a new network namespace.

    If the system has none to give, there are no such words, and the machine's ports must be free.
    """
    hold = "exec unshare --map-root-user --net sh -c 'ip link set lo up && echo && cat'"
    pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE}
    with subprocess.Popen(hold, shell=True, **pipes) as holder:
        if holder.stdout.readline():
            yield ["nsenter", f"--target={holder.pid}", "--user", "--net", "--preserve-credentials"]
            return
    for port in DEFAULT_PORTS:
        try:
            socket.create_server(("127.0.0.1", port)).close()
        except OSError as error:
            raise SystemExit(f"the pages need the port {port}: {error.strerror}") from error
    yield []
