"""Stores the broker's ZooKeeper session in its data directory, for a quick restart after a crash.

The next process closes that session. Otherwise the ephemeral registration of the dead process would
keep the broker from registering until the session expires. Closing it is safe, because the lock on
the directory proves that the previous process has ended.
"""

from collections.abc import Callable
from typing import Final

from duolog.zk import ZkClient
from duolog_protocol.errors import Error, TransportError
from duolog_runtime.disk.executor import DiskExecutor
from duolog_runtime.disk.files import Files
from duolog_runtime.logs import Logger

from ...storage.directory.text_files import write_atomically

SESSION_FILE: Final = "zookeeper-session"

ClientId = tuple[int, bytes]
"""Id and password of a session."""


class SessionFile:
    """The file with the id and the password of the newest session."""

    def __init__(
        self,
        files: Files,
        directory: str,
        disk: DiskExecutor,
        log: Logger,
        on_error: Callable[[str, BaseException], None],
    ) -> None:
        self._files = files
        self._path = f"{directory}/{SESSION_FILE}"
        self._disk = disk
        self._log = log
        self._on_error = on_error
        self._is_writing = False
        self._next: ClientId | None = None

    def read(self) -> ClientId | None:
        """Return the session of the previous process, if it was not closed."""
        if not self._files.exists(self._path):
            return None
        file = self._files.open(self._path)
        try:
            text = file.pread(256, 0).decode("ascii", "replace")
        finally:
            file.close()
        number, _, password = text.strip().partition(":")
        try:
            return int(number, 16), bytes.fromhex(password)
        except ValueError:
            self._log.warning("session_file_unreadable", path=self._path)
            return None

    def store(self, client_id: ClientId | None) -> None:
        """Write the file in the disk thread, one write at a time. None changes nothing."""
        if client_id is None:
            return
        if self._is_writing:
            self._next = client_id
            return
        data = f"{client_id[0]:x}:{client_id[1].hex()}\n".encode()
        self._is_writing = True
        self._disk.submit(lambda: write_atomically(self._files, self._path, data), self._on_written)

    def _on_written(self, _result: None, error: BaseException | None) -> None:
        self._is_writing = False
        if error is not None:
            self._on_error("session_not_remembered", error)
        following, self._next = self._next, None
        self.store(following)

    def remove(self) -> None:
        """Delete the file, after the session was closed."""
        if self._files.exists(self._path):
            self._files.unlink(self._path)


async def close_session(former: ZkClient, timeout_seconds: float, log: Logger) -> None:
    """Close the session that a client was created to resume. If this fails, it expires later."""
    session_id, _ = former.client_id or (0, b"")
    try:
        await former.start(timeout=timeout_seconds)
        await former.close()
        log.info("former_session_closed", session_id=f"{session_id:#x}")
    except TransportError as error:
        log.warning("former_session_not_closed", error=str(error))
    except Error as error:
        log.info("former_session_gone", reason=str(error))
    finally:
        former.abandon()
