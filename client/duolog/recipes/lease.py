"""Leases that end at a given time, for jobs that only one machine should run at a time.

A lease is independent of the session: it is a persistent znode with the name of the holder and the
end time. Two machines can both hold it if their clocks differ; use `Lock` if this is a problem. The
znodes are the same as in kazoo: the lease is JSON in the znode `lease_holder` below the lease's
path, and a client writes it only while it holds a lock on that path.

Source: kazoo's `NonBlockingLease` and `MultiNonBlockingLease`.
"""

import json
from collections.abc import Callable
from datetime import UTC, datetime, timedelta
from typing import Any, Final, Self

from duolog_protocol.errors import ConfigError, Error, NoNodeError

from ..zk.client import ZkClient
from .claims import Pauses, asyncio_client
from .lock import Lock

VERSION: Final = 1
_FORMAT: Final = "%Y-%m-%dT%H:%M:%S"


def _utc_now() -> datetime:
    return datetime.now(UTC)


class NonBlockingLease:
    """A lease for one holder. It is obtained at once or not at all.

        async with NonBlockingLease(zk, "/leases/cleanup", timedelta(hours=1), "host-1") as lease:
            if lease.obtained:
                ...

    Arguments:

    - `path`: parent of the znodes of the lease.
    - `duration`: time from `obtain` to the end of the lease.
    - `identifier`: name of the holder, which is required. All clients with this name can obtain
      and renew the same lease.
    - `utcnow`: returns the current time, with its time zone.

    The lease continues after the block until `end`. An expired session does not affect it. `obtain`
    retries after lost connections and expired sessions.
    """

    def __init__(
        self,
        zk: ZkClient,
        path: str,
        duration: timedelta,
        identifier: str | None = None,
        utcnow: Callable[[], datetime] = _utc_now,
    ) -> None:
        if not isinstance(duration, timedelta):
            raise ConfigError("duration", duration, "must be a timedelta")
        if not identifier:
            # The host's name would admit all of its processes, and a random one could not renew.
            rule = "must name this holder alone, such as the host if only one process runs there"
            raise ConfigError("identifier", identifier, rule)

        self.path = path
        self.duration = duration
        self.identifier = identifier
        self._zk = asyncio_client(zk, path)
        self._utcnow = _utc_now if utcnow == datetime.utcnow else utcnow
        self._lock = Lock(zk, path, self.identifier)
        self.obtained = False
        """True if the last `obtain` has obtained or renewed the lease."""
        self.end: datetime | None = None
        """End of the lease in UTC."""

    @property
    def _holder_path(self) -> str:
        return f"{self.path}/lease_holder"

    async def obtain(self) -> bool:
        """Obtain or renew the lease. Returns False if another holder has it.

        After a cancellation the outcome is unknown.
        """
        self.obtained = await self._locked(self._obtain)
        return self.obtained

    async def release(self) -> bool:
        """End the lease early. Returns False if another holder has it.

        After a cancellation the outcome is unknown.
        """
        self.obtained = False
        return await self._locked(self._release)

    async def _locked(self, work: Callable[[], Any]) -> bool:
        pauses = Pauses(self._zk)
        while True:
            try:
                async with self._lock:
                    done: bool = await work()
                    return done
            except NoNodeError:
                continue  # the lock was lost before the write: start again
            except Error as error:
                await pauses.after(error)

    def _now(self) -> datetime:
        now = self._utcnow()
        if now.utcoffset() is None:
            raise ValueError(f"utcnow returned {now}, without a time zone: use datetime.now(UTC)")
        return now.astimezone(UTC).replace(tzinfo=None)

    async def _obtain(self) -> bool:
        now = self._now()
        holder = await self._holder()
        if holder is not None:
            if holder.get("version") != VERSION:
                return False  # an unknown format: do not replace it
            try:
                held_until = datetime.strptime(str(holder.get("end")), _FORMAT)
            except ValueError:
                return False
            if holder.get("holder") != self.identifier and now < held_until:
                return False
        end = now + self.duration
        text = {"version": VERSION, "holder": self.identifier, "end": end.strftime(_FORMAT)}
        transaction = self._lock.transaction()
        if holder is not None:
            transaction.delete(self._holder_path)
        transaction.create(self._holder_path, json.dumps(text).encode())
        await transaction.commit()
        self.end = end.replace(microsecond=0, tzinfo=UTC)
        return True

    async def _release(self) -> bool:
        holder = await self._holder()
        if holder is None or holder.get("holder") != self.identifier:
            return False
        await self._lock.transaction().delete(self._holder_path).commit()
        return True

    async def _holder(self) -> dict[str, Any] | None:
        try:
            data, _ = await self._zk.get(self._holder_path)
        except NoNodeError:
            return None
        try:
            found = json.loads(data or b"{}")
        except ValueError:
            return {}
        return found if isinstance(found, dict) else {}

    async def __aenter__(self) -> Self:
        """Try to obtain the lease; see `obtained`."""
        await self.obtain()
        return self

    async def __aexit__(self, *_exc: object) -> None:
        """Do nothing: the lease continues."""


class MultiNonBlockingLease:
    """A lease for up to `count` holders. It is obtained at once or not at all.

    It consists of the leases `<path>/0`, `<path>/1` and so on. See `NonBlockingLease` for the other
    arguments.
    """

    def __init__(
        self,
        zk: ZkClient,
        count: int,
        path: str,
        duration: timedelta,
        identifier: str | None = None,
        utcnow: Callable[[], datetime] = _utc_now,
    ) -> None:
        if not count > 0:
            raise ConfigError("count", count, "must be at least 1")

        self._leases = [
            NonBlockingLease(zk, f"{path}/{number}", duration, identifier, utcnow)
            for number in range(count)
        ]
        self._lease: NonBlockingLease | None = None

    @property
    def obtained(self) -> bool:
        """True if the last `obtain` has obtained or renewed a lease."""
        return self._lease is not None

    async def obtain(self) -> bool:
        """Obtain or renew a lease. Returns False if other holders have all of them."""
        found = None
        try:  # until the end, other tasks see the result of the previous call
            for lease in self._leases:
                if await lease.obtain():
                    found = lease
                    break
        finally:
            self._lease = found
        return self.obtained

    async def release(self) -> bool:
        """End the lease early. Returns False if there is none, or if another holder has it."""
        lease, self._lease = self._lease, None
        return await lease.release() if lease is not None else False

    async def __aenter__(self) -> Self:
        """Try to obtain a lease; see `obtained`."""
        await self.obtain()
        return self

    async def __aexit__(self, *_exc: object) -> None:
        """Do nothing: the lease continues."""
