"""Reports the requests under `/admin` that kbroker doesn't serve.

Tools for Kafka with ZooKeeper ask the controller for work by creating a znode there, and then wait
for it to disappear. kbroker serves only the deletion of topics that way. It leaves the other
znodes in place, because deleting one would tell its tool that the work is done.
"""

from contextlib import suppress
from typing import Final

from duolog.zk import WatchedEvent
from duolog_protocol.errors import NoNodeError
from duolog_protocol.remedies import duolog
from duolog_runtime.logs import Logger

from ...metadata import znodes
from ..controller_link import ControllerLink

_REPLACEMENTS: Final = {
    f"{znodes.ADMIN}/reassign_partitions": duolog("reassign execute", "PLAN_FILE"),
    f"{znodes.ADMIN}/preferred_replica_election": duolog("cluster elect-leaders"),
}


def remedy_for(path: str) -> str:
    """Return what to do about an ignored request."""
    return f"run {_REPLACEMENTS[path]} instead, and then {duolog('zk rm', path)}"


class IgnoredRequests:
    """Watches `/admin` while this broker is the controller."""

    def __init__(self, link: ControllerLink, log: Logger) -> None:
        self._link = link
        self._log = log
        self.paths: list[str] = []
        """The znodes of the requests that wait in vain; empty on other brokers."""
        self._read_in_epoch: int | None = None
        """The controller epoch in which `paths` was read; None after a change."""
        link.add_report(self._update)

    async def _update(self) -> None:
        link = self._link
        if not link.election.is_controller:
            self.paths = []
            return
        if self._read_in_epoch == link.writer.controller_epoch:
            return

        # A change during the read must cause another one, so the epoch is noted first.
        self._read_in_epoch = link.writer.controller_epoch
        names: list[str] = []
        try:
            with suppress(NoNodeError):
                names = await link.zk.get_children(znodes.ADMIN, watch=self._on_watch)
        except BaseException:
            self._read_in_epoch = None
            raise

        paths = sorted(_REPLACEMENTS.keys() & {f"{znodes.ADMIN}/{name}" for name in names})
        for path in paths:
            if path not in self.paths:
                self._log.warning("request_ignored", path=path, remedy=remedy_for(path))
        self.paths = paths

    def _on_watch(self, _event: WatchedEvent) -> None:
        self._read_in_epoch = None
        self._link.wake()
