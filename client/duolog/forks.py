"""Disables the running clients in the child process after a fork.

A child shares the sockets, the producer ids and the sessions of its parent. Brokers would drop its
records as duplicates, and its `close` would end the parent's session.
"""

import os
from typing import Final, Protocol
from weakref import WeakSet

from duolog_runtime.net.name_lookup import is_simulated
from duolog_runtime.system import register_at_fork

from .errors import ConnectionClosedError


class _Client(Protocol):
    def on_fork(self, error: ConnectionClosedError) -> None:
        """Fail each later call with `error`, without any use of the sockets."""


RUNNING: Final = WeakSet[_Client]()


def register(client: _Client) -> None:
    """End a client at a fork. The child of a simulation has a whole world of its own."""
    if not is_simulated():
        RUNNING.add(client)


def _end_all() -> None:
    text = (
        f"this client was started in process {os.getppid()}, before the fork of process "
        f"{os.getpid()}: create and start a client in each process"
    )
    while RUNNING:
        RUNNING.pop().on_fork(ConnectionClosedError(text))


register_at_fork(after_in_child=_end_all)
