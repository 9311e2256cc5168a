"""Keeps the ACLs, credentials and quotas of this broker equal to their znodes, and changes them.

Any broker can change these znodes. Each write checks the version of the znode. While zkserver is
unreachable, the broker keeps enforcing what it has last read. It does so in a new session too,
until the registrar has verified that zkserver is neither empty nor an older copy.

Invalid znodes grant nothing: if the ACLs of a resource pattern are invalid, all access to the
matching resources is denied. A user whose znode is invalid cannot log in.
"""

import asyncio
from collections.abc import Callable, Iterable
from contextlib import suppress
from functools import partial
from typing import Final

from duolog.zk import WatchStream, ZkClient
from duolog_protocol.broker.acl_types import AclOperation
from duolog_protocol.broker.security_messages import AclEntry
from duolog_protocol.errors import (
    BadVersionError,
    ConnectionLostError,
    Error,
    NodeExistsError,
    NoNodeError,
)
from duolog_protocol.types import EventType
from duolog_runtime.logs import Logger

from ..security.pure import znodes
from ..security.pure.acls import DENY, EVERYONE, WILDCARD
from ..security.pure.quotas import USER
from ..security.pure.rules import Rules
from ..security.pure.users import HASHES, MIN_ITERATIONS, Credential
from .registration.registrar import Registrar, session_id_of
from .znode_reader import in_parallel

_RETRY_SECONDS: Final = 0.5
_MAX_ROUNDS: Final = 100
_DENY_ALL: Final = [AclEntry(EVERYONE, WILDCARD, AclOperation.ALL, DENY)]
_NO_LOGIN: Final = dict.fromkeys(HASHES, Credential(b"invalid", b"", b"", MIN_ITERATIONS))

_Updates = list[Callable[[], None]]


class AccessStore:
    """Reads and writes the znodes. The methods raise the errors of `ZkClient`, except `run`."""

    def __init__(
        self,
        zk: ZkClient,
        rules: Rules,
        log: Logger,
        on_changed: Callable[[], None],
        registrar: Registrar,
    ) -> None:
        """`on_changed` is first called when all rules are loaded."""
        self._zk = zk
        self._rules = rules
        self._log = log
        self._on_changed = on_changed
        self._registrar = registrar
        self._first_session_id = 0
        self._roots = [*znodes.ENTITY_ROOTS, *(znodes.ACL_ROOTS.values() if rules.acls else ())]
        self._existing: set[str] = set()
        self._changed: set[str] = set()
        self._wake = asyncio.Event()
        self._reading = asyncio.Lock()
        self.attempted = asyncio.Event()
        """Set when the first load has succeeded or failed."""

    async def run(self) -> None:
        """Follow the znodes until the task is cancelled."""
        problem = ""
        while True:
            streams = [self._zk.events(root, recursive=True) for root in self._roots]
            tasks: list[asyncio.Task[None]] = []
            try:
                await in_parallel(streams, WatchStream.__aenter__)
                tasks = [self._zk.spawn("watch access", self._follow(each)) for each in streams]
                await self._zk.sync("/")
                await self.refresh([*self._roots, *self._existing], is_recursive=True)
                self.attempted.set()
                problem = ""
                while not any(each.done() for each in tasks):
                    await self._wake.wait()
                    self._wake.clear()
                    await self.refresh()
            except Error as error:
                self.attempted.set()
                if str(error) != problem and not error.retriable:
                    self._log.warning("access_rules_not_read", error=str(error))
                problem = str(error)
            finally:
                for task in tasks:
                    task.cancel()
                for stream in streams:
                    stream.close()
            await asyncio.sleep(_RETRY_SECONDS)

    async def _follow(self, stream: WatchStream) -> None:
        """Collect changed paths. Ends if events are lost; `run` then reads everything again."""
        with suppress(Error):
            async for event in stream:
                if event.type is EventType.COMPACTED:
                    break
                self._changed.add(event.path)
                self._wake.set()
        self._wake.set()

    async def catch_up(self) -> None:
        """Apply all changes that any broker has completed before this call."""
        await self._zk.sync("/")
        await self.refresh()

    async def refresh(self, paths: Iterable[str] = (), *, is_recursive: bool = False) -> None:
        """Read these znodes and the changed ones, and apply them together.

        Znodes that change during the reads are read too. Otherwise a new permission could take
        effect before an older denial.
        """
        async with self._reading:
            self._changed.update(paths)
            taken: set[str] = set()
            updates: _Updates = []
            try:
                for _ in range(_MAX_ROUNDS):
                    if not self._changed:
                        break
                    wanted, self._changed = sorted(self._changed), set()
                    taken.update(wanted)
                    for each in await in_parallel(wanted, partial(self._read, is_recursive)):
                        updates += each
                self._check_session()
            except BaseException:
                self._changed |= taken
                self._wake.set()
                raise
            for update in updates:
                update()
            if updates or is_recursive:
                self._on_changed()

    def _check_session(self) -> None:
        session_id = session_id_of(self._zk)
        self._first_session_id = self._first_session_id or session_id
        if session_id not in (self._first_session_id, self._registrar.verified_session_id):
            raise ConnectionLostError("the broker has not yet verified its new zkserver session")

    async def _read(self, is_recursive: bool, path: str) -> _Updates:
        try:
            data, stat = await self._zk.get(path)
            if is_recursive and stat.num_children:
                names = await self._zk.get_children(path)
                self._changed.update({f"{path}/{name}" for name in names} - self._existing)
        except NoNodeError:
            known = [partial(self._existing.discard, path)] if path in self._existing else []
            return [*self._decode(path, b""), *known]
        self._existing.add(path)
        return self._decode(path, data or b"")

    def _decode(self, path: str, data: bytes) -> _Updates:
        rules, pattern, entity = self._rules, znodes.pattern_at(path), znodes.entity_at(path)
        acls, credentials, quotas = _DENY_ALL, _NO_LOGIN, dict[str, float]()
        revoked: list[str] = []
        try:
            if pattern is not None:
                acls = znodes.decode_acls(data)
            elif entity is not None:
                settings = znodes.decode_settings(data)
                credentials = znodes.credentials_in(settings)
                revoked = [each for each in HASHES if znodes.revocation_key(each) in settings]
                quotas = znodes.quotas_in(settings)
        except ValueError as error:
            self._log.error("access_znode_invalid", path=path, problem=str(error))
        updates: _Updates = []
        if pattern is not None and rules.acls is not None:
            updates.append(partial(rules.acls.set, pattern, acls))
        if entity is not None:
            updates.append(partial(rules.quotas.set, entity, quotas))
            kind, name = entity[-1]
            if kind == USER and name is not None:
                updates.append(partial(rules.users.set, name, credentials, revoked))
        return updates

    async def change(self, path: str, edit: Callable[[bytes], bytes]) -> None:
        """Replace the data of a znode by what `edit` returns. Empty data means no znode.

        Retries after a concurrent change, until the caller's timeout.
        """
        while True:
            try:
                data, stat = await self._zk.get(path)
            except NoNodeError:
                data, stat = b"", None
            wanted = edit(data or b"")
            with suppress(BadVersionError, NodeExistsError, NoNodeError):
                if stat is None:
                    if wanted:
                        await self._zk.create(path, wanted, makepath=True)
                elif wanted or stat.num_children:
                    await self._zk.set(path, wanted, stat.version)
                else:
                    await self._zk.delete(path, stat.version)
                return
