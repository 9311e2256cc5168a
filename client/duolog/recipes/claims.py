"""`Claim`: the uniquely named ephemeral znode of one participant in a recipe, such as a lock.

The class creates the znode only once, even if responses are lost, and ensures that the znode
belongs to the current session. It deletes the znode when that is no longer needed, even after a
cancellation.

Source: "Recoverable Errors and the GUID" in ZooKeeper's documentation; Curator's protected creates.
"""

import asyncio
import uuid
from collections.abc import Awaitable
from contextlib import suppress
from typing import Any, Final

from duolog_protocol.errors import (
    Error,
    NodeExistsError,
    NoNodeError,
    RequestTimeoutError,
    SessionExpiredError,
)
from duolog_protocol.types import EventType
from duolog_protocol.zk.paths import name_of

from ..backoff import Backoff
from ..brokers.problems import LOG
from ..owned_tasks import outcome
from ..zk.client import SessionState, WatchedEvent, ZkClient
from ..zk.pure.watches import Watcher

LEAVE_SECONDS: Final = 1.0
PAUSE_FIRST_MS: Final = 10
PAUSE_LAST_MS: Final = 1_000


def asyncio_client(zk: ZkClient, path: str) -> ZkClient:
    """Return `zk` if a recipe can use it for `path`. Raises TypeError and BadArgumentsError."""
    if any(each.__name__ in ("BlockingZkClient", "KazooClient") for each in type(zk).__mro__):
        raise TypeError(
            f"this recipe needs the asyncio ZkClient, not a {type(zk).__name__}: without asyncio, "
            "use BlockingLock or the recipes of kazoo, which work with the same znodes"
        )
    if ZkClient in type(zk).__mro__:  # a mock has no chroot
        zk._keeper.check_path(path)
    return zk


class Pauses:
    """Exponential backoff between the retries of one recipe call."""

    def __init__(self, zk: ZkClient) -> None:
        self._backoff = Backoff(PAUSE_FIRST_MS, PAUSE_LAST_MS, zk.rng)
        self._failed = 0

    async def after(self, error: Error) -> None:
        """Wait before the next attempt after a retriable error; raise any other error."""
        if not error.retriable and not isinstance(error, SessionExpiredError):
            raise error
        await self.after_conflict()

    async def after_conflict(self) -> None:
        """Wait before the next attempt, because another client has changed the znode first."""
        self._failed += 1
        await asyncio.sleep(self._backoff.delay_ms(self._failed) / 1000)


async def ensure_path(zk: ZkClient, path: str) -> None:
    """Create a znode and its parents if they do not exist. Retries after lost connections."""
    pauses = Pauses(zk)
    while True:
        try:
            await zk.ensure_path(path)
            return
        except Error as error:
            await pauses.after(error)


async def children(zk: ZkClient, path: str) -> list[str]:
    """Return the names of a znode's children, or an empty list if the znode doesn't exist."""
    with suppress(NoNodeError):
        return await zk.get_children(path)
    return []


async def identifiers(zk: ZkClient, parent: str, names: list[str]) -> list[str]:
    """Return the identifier that each named child of `parent` stores; skip deleted children."""
    found: list[str] = []
    for name in names:
        with suppress(NoNodeError):
            data, _ = await zk.get(f"{parent.rstrip('/')}/{name}")
            found.append((data or b"").decode(errors="replace"))
    return found


async def delete(zk: ZkClient, path: str) -> None:
    """Delete a znode if it exists."""
    with suppress(NoNodeError):
        await zk.delete(path)


def session_of(zk: ZkClient) -> int:
    """Return the id of the current session, or 0 without one."""
    client_id = zk.client_id
    return client_id[0] if client_id is not None else 0


class Claim:
    """The ephemeral znode of one participant in a recipe, such as a contender for a lock.

    Its name starts with `<32 random hex digits><kind>`, so it can be found after a lost response.
    """

    def __init__(
        self,
        zk: ZkClient,
        parent: str,
        kind: str,
        data: bytes,
        *,
        sequence: bool,
        guard: str | None = None,
    ) -> None:
        """Choose a unique name for the znode, which `create` creates later.

        `guard` is the path of another znode, such as a lock's, that must exist at the creation.
        """
        self._zk = zk
        self._parent = parent.rstrip("/")
        self._data = data
        self._sequence = sequence
        self._guard = guard
        self._prefix = f"{uuid.uuid4().hex}{kind}"
        self._tried = False
        self.path: str | None = None
        """Path of the znode; None until it is created."""
        self.czxid = 0
        """zxid of the transaction that created the znode. Later claims have higher ones."""
        self._session_id = 0

    @property
    def name(self) -> str:
        """Name of the znode below its parent."""
        assert self.path is not None, "the claim was not created"
        return name_of(self.path)

    @property
    def is_current(self) -> bool:
        """True if the znode was created in the client's current session."""
        return self.path is not None and self._session_id == session_of(self._zk)

    async def create(self, only_session: int | None = None, unchanged: str | None = None) -> None:
        """Create the ephemeral znode, unless the current session has already created it.

        Raises NoNodeError if the constructor's `guard` znode is missing, and SessionExpiredError if
        the session with the id `only_session` has ended. `unchanged` is a guard for this call that
        must also have version 0, or BadVersionError is raised. After an error or a cancellation the
        znode may exist, so call `withdraw` to delete it.
        """
        guard, version = (self._guard, -1) if unchanged is None else (unchanged, 0)
        pauses = Pauses(self._zk)
        while not self.is_current:
            if only_session not in (None, session_of(self._zk)):
                raise SessionExpiredError(f"session {only_session:#x} has ended")
            try:
                if self._tried and await self._find():
                    return
                self._tried = True
                await self._create_once(guard, version)
            except NoNodeError:
                if guard is not None and await self._zk.exists(guard) is None:
                    raise
                await ensure_path(self._zk, self._parent or "/")
            except NodeExistsError:
                continue  # this claim created it, but the response was lost: find it
            except Error as error:
                await pauses.after(error)

    async def _create_once(self, guard: str | None, version: int) -> None:
        transaction = self._zk.transaction()
        if guard is not None:
            transaction.check(guard, version)
        transaction.create(
            f"{self._parent}/{self._prefix}",
            self._data,
            ephemeral=True,
            sequence=self._sequence,
            include_data=True,
        )
        async with transaction:
            pass
        self.path, stat = transaction.results[-1]
        self.czxid, self._session_id = stat.czxid, stat.ephemeral_owner

    async def _find(self) -> bool:
        """Return whether our znode exists, after the response to its create request was lost.

        The search starts with a ZooKeeper `sync`, so the create cannot take effect after it.
        """
        self.path = None
        session_id = session_of(self._zk)
        for path in await self._all():
            stat = await self._zk.exists(path)
            if stat is None:
                continue
            if stat.ephemeral_owner == session_id:
                self.path, self.czxid, self._session_id = path, stat.czxid, session_id
                return True
            # It belongs to an earlier session that the server has not expired yet.
            await delete(self._zk, path)
        return False

    async def _all(self) -> list[str]:
        await self._zk.sync(self._parent or "/")
        names = await children(self._zk, self._parent or "/")
        return [f"{self._parent}/{name}" for name in names if name.startswith(self._prefix)]

    def forget(self) -> None:
        """Record that the znode was deleted; `create` then creates a new one."""
        self.path = None

    def withdraw(self) -> asyncio.Task[None] | None:
        """Delete the znode in the background, even if it is unknown whether it exists.

        Returns the task, or None if there is nothing to delete. The task retries after lost
        connections. If the client is closed before, the end of the session deletes the znode.
        """
        if not self._tried:
            return None
        self._tried = False
        return self._zk.spawn(f"withdraw {self._prefix}", self._withdraw(self.path))

    async def _withdraw(self, path: str | None) -> None:
        self.path = None
        pauses = Pauses(self._zk)
        while True:
            try:
                for each in [path] if path is not None else await self._all():
                    await delete(self._zk, each)
                return
            except Error as error:
                if not error.retriable and not isinstance(error, SessionExpiredError):
                    return  # the client was closed, which deletes the znode with the session
                await pauses.after(error)


async def finish(zk: ZkClient, task: asyncio.Task[Any] | None) -> None:
    """Wait up to LEAVE_SECONDS for a clean-up task, or not at all while disconnected.

    The task keeps running after the wait ends or is cancelled. That is enough for deleting an
    ephemeral znode, which disappears with its session anyway. For a persistent znode, use `undo`.
    """
    if task is not None:
        await asyncio.wait({task}, timeout=LEAVE_SECONDS if zk.connected else 0)


async def leave[T](zk: ZkClient, work: Awaitable[T]) -> T | None:
    """Run the clean-up `work` in a background task, and wait up to LEAVE_SECONDS for its result.

    Returns None if the task is still running. Does not wait while the client is disconnected.
    """

    task = zk.spawn("leave", outcome(work))
    await finish(zk, task)
    result = task.result() if task.done() and not task.cancelled() else None
    if isinstance(result, Error):
        raise result
    return result


async def await_write(
    zk: ZkClient, write: asyncio.Task[Error | None], path: str, doubt: str
) -> None:
    """Wait up to one session timeout for the task `write`, and raise its error if it fails.

    On a timeout the task keeps running, and this raises RequestTimeoutError. `doubt` ends the error
    message and says what is now uncertain, such as "the barrier /b may still exist".
    """
    seconds = zk.negotiated_timeout
    await asyncio.wait({write}, timeout=min(seconds, LEAVE_SECONDS))
    if not write.done() and seconds > LEAVE_SECONDS:
        LOG.warning("waiting up to %s s for a ZooKeeper server to change %s", seconds, path)
        await asyncio.wait({write}, timeout=seconds - LEAVE_SECONDS)
    if not write.done() or write.cancelled():
        when = "before the client was closed" if write.done() else f"within {seconds} s"
        raise RequestTimeoutError(f"no server confirmed the write {when}, so {doubt}")
    if error := write.result():
        raise error


async def undo(
    zk: ZkClient, work: Awaitable[None], path: str, doubt: str, *, cause: object
) -> None:
    """Run `work`, which reverts a persistent write when a recipe's `async with` block ends.

    Waits and raises errors as `await_write` does. `cause` is the exception that ended the block, if
    any. If that is a cancellation, the caller must not be held up: `ZkClient.close` then waits for
    `work` instead, and a failure is logged.
    """
    write = zk.spawn("undo", outcome(work))
    waiting = zk.spawn("await undo", outcome(await_write(zk, write, path, doubt)))
    zk._keeper.delay_close_for(waiting)

    def warn(_task: object) -> None:
        if waiting.cancelled() or waiting.result() is not None:
            LOG.warning("the clean-up of a recipe failed, so %s", doubt)

    if isinstance(cause, BaseException) and not isinstance(cause, Exception):
        waiting.add_done_callback(warn)
        await finish(zk, waiting)
        return

    try:
        await asyncio.wait({waiting})
    except asyncio.CancelledError:
        waiting.add_done_callback(warn)
        raise
    await await_write(zk, waiting, path, doubt)  # it has ended, so this only raises its error


class Change:
    """Waits for a change of one or several znodes, with one-shot watches.

        async with Change(zk) as change:
            await zk.get(path, change.watch(path))
            await change.wait()

    The end of the block removes the watches from the client.
    """

    def __init__(self, zk: ZkClient) -> None:
        self._zk = zk
        self._happened = asyncio.Event()
        self._paths: set[str] = set()
        self.created_zxid = -1
        """Highest zxid of a created znode in the events so far."""
        self.is_estimate = False
        """True if the event had no zxid, so that `created_zxid` is only a lower bound."""

    async def __aenter__(self) -> Change:
        return self

    async def __aexit__(self, *_exc: object) -> None:
        self.forget()

    def forget(self) -> None:
        """Remove the watches from the client. Idempotent."""
        for path in self._paths:
            self._zk.forget_watch(path, self._on_event)

    def watch(self, path: str) -> Watcher:
        """Return the watcher to pass to a read of `path`."""
        self._paths.add(path)
        return self._on_event

    def _on_event(self, event: WatchedEvent) -> None:
        if event.type is EventType.CREATED:
            # ZooKeeper 3.8 sends no zxid. An event precedes each reply that includes its change.
            zxid = event.zxid if event.zxid >= 0 else self._zk.last_zxid_seen + 1
            self.created_zxid, self.is_estimate = max(self.created_zxid, zxid), event.zxid < 0
        self._happened.set()

    async def wait(self) -> None:
        """Wait until a watched znode has changed or the session has ended. Cancellation is safe."""
        await self._happened.wait()
        self._happened.clear()


class Validity:
    """Tells whether a lock or lease may have passed to another client.

    `lost` is set when the session is not CONNECTED or the znode was deleted. It stays set until the
    next `begin`.
    """

    def __init__(self, zk: ZkClient) -> None:
        self._zk = zk
        self.lost = asyncio.Event()
        self._path: str | None = None

    async def begin(self, claim: Claim) -> bool:
        """Start watching the session and the znode of a newly acquired lock or lease (`claim`).

        Returns False if the lock or lease may already be lost.
        """
        self.end()
        self.lost.clear()
        self._path = claim.path
        assert self._path is not None
        self._zk.add_listener(self._on_state)
        try:
            stat = await self._zk.exists(self._path, self._on_event)
        except BaseException:
            self.end()
            raise
        connected = self._zk.state is SessionState.CONNECTED
        if stat is None or not claim.is_current or not connected or self.lost.is_set():
            self.end()
            return False
        return True

    def end(self) -> None:
        """Stop watching the znode and the session. Idempotent."""
        self._zk.remove_listener(self._on_state)
        if self._path is not None:
            self._zk.forget_watch(self._path, self._on_event)
            self._path = None

    def _on_state(self, state: SessionState) -> None:
        if state is not SessionState.CONNECTED:
            self.lost.set()

    def _on_event(self, event: WatchedEvent) -> None:
        self.lost.set()
