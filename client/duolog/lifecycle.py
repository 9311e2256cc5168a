"""The lifecycle that the clients of Kafka share, in their asyncio and blocking forms.

    NEW --start--> STARTED --stop--> STOPPING --> STOPPED
    STARTED --the start fails--> NEW

A stopped client never starts again, because an old loop over its records would continue in the
second life and skip the records in between.
"""

from enum import Enum, auto

from duolog_protocol.errors import ConnectionClosedError


class Stage(Enum):
    """A state of the lifecycle."""

    NEW = auto()
    STARTED = auto()
    """`start` is running, or has succeeded."""
    STOPPING = auto()
    """The client takes no new work, but finishes what it has. A consumer can still commit."""
    STOPPED = auto()


class ClientLifecycle:
    """The stage of one client. Its flags are attributes, because each record reads one of them."""

    def __init__(self, name: str) -> None:
        """`name` is what errors call the client."""
        self._name = name
        self._has_ended_loop = False
        self._stopper: object = None
        self._enter(Stage.NEW)

    def _enter(self, stage: Stage) -> None:
        self.stage = stage
        self.is_new = stage is Stage.NEW
        self.is_running = stage is Stage.STARTED
        self.is_stopping = stage in (Stage.STOPPING, Stage.STOPPED)
        """True from the call of `stop` on."""

    def on_start(self) -> None:
        """Record a call of `start`. Raises ConnectionClosedError unless the client is new."""
        if self.is_stopping:
            raise stopped_error(self._name)
        if self.is_running:
            raise ConnectionClosedError(f"the {self._name} runs, and can be started only once")
        self._enter(Stage.STARTED)

    def on_start_failed(self) -> None:
        """Allow another start, unless the program has stopped the client meanwhile."""
        if self.is_running:
            self._enter(Stage.NEW)

    def on_stop(self, caller: object = None) -> None:
        """Record a call of `stop` by a task or a thread. It has no effect before the start."""
        if self.is_running:
            self._stopper = caller
            self._enter(Stage.STOPPING)

    def on_stopped(self) -> None:
        """Record that `stop` has done its work."""
        if not self.is_new:
            self._enter(Stage.STOPPED)

    def on_loop(self, caller: object) -> None:
        """Record that a loop over records begins. Raises ConnectionClosedError after the stop.

        If somebody else has stopped the client, as after a signal, the first loop only ends.
        """
        if self.stage is Stage.STOPPED:
            if self._has_ended_loop or (caller is not None and caller is self._stopper):
                raise stopped_error(self._name)
            self._has_ended_loop = True

    def check(self) -> None:
        """Raise ConnectionClosedError unless the client is running."""
        if self.is_new:
            raise ConnectionClosedError(f"the {self._name} was not started: call `start` first")
        if self.is_stopping:
            raise stopped_error(self._name)

    def check_not_stopped(self) -> None:
        """Like `check`, for a call that also works before the start and during the stop."""
        if self.stage is Stage.STOPPED:
            raise stopped_error(self._name)


def stopped_error(name: str) -> ConnectionClosedError:
    """Return the error of each call that needs a client which was stopped."""
    return ConnectionClosedError(
        f"the {name} was stopped, and can be started only once: create a new one"
    )
