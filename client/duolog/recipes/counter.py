"""`Counter`: a counter that clients share in a znode.

The value is stored as text, as in kazoo, or optionally in four bytes, as in Curator.

Source: kazoo's `Counter`; Curator's `SharedCount`.
"""

import asyncio
import struct
from typing import Final, Self

from duolog_protocol.errors import BadVersionError, NoNodeError

from ..arguments import flag, plain
from ..zk.client import ZkClient
from .claims import Pauses, asyncio_client, ensure_path
from .once import Journal
from .sharing import OpenBlocks

_CURATOR: Final = struct.Struct(">i")


class Counter[Number: (int, float)]:
    """A shared counter of type int or float.

        async with Counter(zk, "/hits") as hits:
            await hits.add(2)

    Arguments:

    - `path`: znode of the counter; created by the first `add`.
    - `default`: value of a counter that does not exist; its type is the type of the counter.
    - `support_curator`: store the value as Curator does, in four bytes, instead of as text like
      kazoo.

    Each addition is applied exactly once, even if the connection is lost meanwhile. Calls wait
    while the session is SUSPENDED. If the session ends before the outcome is known, TransportError
    is raised and the addition may have been applied.
    """

    def __init__(
        self, zk: ZkClient, path: str, default: Number = 0, support_curator: bool = False
    ) -> None:
        if flag("support_curator", support_curator) and type(default) is not int:
            raise TypeError("support_curator requires an int as default")
        self.path = path
        self.default: Number = default
        self.support_curator = support_curator
        self._zk = asyncio_client(zk, path)
        self._blocks = OpenBlocks()
        self._adding = asyncio.Lock()
        self._journal = Journal(zk, path)
        self.pre_value: Number | None = None
        """Value before the last `add` of this object."""
        self.post_value: Number | None = None
        """Value after the last `add` of this object."""

    async def value(self) -> Number:
        """Return the value that the connected server has. Another server may have a newer one."""
        try:
            data, _ = await self._zk.get(self.path)
        except NoNodeError:
            return self.default
        return self._decode(data)

    async def add(self, value: Number) -> Number:
        """Add `value` and return the new value.

        Raises TypeError if `value` has another type than the counter. After a cancellation the
        outcome is unknown.
        """
        value = plain(value)
        if type(value) is not type(self.default):
            raise TypeError(
                f"{value!r} is not of type {type(self.default).__name__}, which this counter has"
            )
        async with self._adding:  # concurrent additions would make each other fail and repeat
            return await self._add(value)

    async def _add(self, value: Number) -> Number:
        pauses = Pauses(self._zk)
        while True:
            try:
                data, stat = await self._zk.get(self.path)
            except NoNodeError:
                await ensure_path(self._zk, self.path)
                continue
            before = self._decode(data)
            after = before + value
            transaction = self._zk.transaction()
            transaction.set_data(self.path, self._encode(after), stat.version)
            try:
                await self._journal.commit(transaction)
            except NoNodeError:
                continue  # another client has deleted it
            except BadVersionError:
                await pauses.after_conflict()
                continue
            self.pre_value, self.post_value = before, after
            return after

    async def subtract(self, value: Number) -> Number:
        """Subtract `value` and return the new value. See `add`."""
        return await self.add(-value)

    def _decode(self, data: bytes | None) -> Number:
        if not data:
            return self.default
        if self.support_curator:
            (number,) = _CURATOR.unpack(data)
            return type(self.default)(number)
        return type(self.default)(data.decode("ascii"))

    def _encode(self, value: Number) -> bytes:
        if self.support_curator:
            return _CURATOR.pack(value)
        return repr(value).encode("ascii")

    async def __aenter__(self) -> Self:
        await self._blocks.enter()
        return self

    async def __aexit__(self, *_exc: object) -> None:
        """Delete the ephemeral znode that this object uses to apply each write exactly once.

        The counter's own znode remains.
        """
        if self._blocks.leave():
            self._journal.close()
