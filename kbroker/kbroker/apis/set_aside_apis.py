"""Handlers of ListSetAside, ReadSetAside and DeleteSetAside, which Kafka does not have.

A broker *sets aside* records that must leave a log but may be the only copy: it moves them to a
separate directory. With these requests, an operator lists, reads and deletes such directories.
"""

from collections.abc import Callable
from typing import Final

from duolog_protocol.broker import set_aside_messages as m
from duolog_protocol.error_codes import KafkaErrorCode
from duolog_protocol.errors import BrokerError
from duolog_runtime.disk.executor import run_on_disk
from duolog_runtime.logs import Logger

from ..network.requests import Handler, RequestContext, route
from ..replication.repair.set_aside_upkeep import SetAsideUpkeep
from ..storage.manager.log_manager import LogManager
from ..storage.removal import Reason
from ..storage.repair.salvage import Cursor, read_page

_PAGE_BYTES: Final = 1024 * 1024


class SetAsideApis:
    """Serves the copies in the log directory of this broker."""

    def __init__(self, logs: LogManager, upkeep: SetAsideUpkeep, log: Logger) -> None:
        self._logs = logs
        self._set_aside = logs.set_aside
        self._upkeep = upkeep
        self._log = log
        self.handlers: dict[int, Handler] = {
            **route(m.LIST_SET_ASIDE, self._on_list),
            **route(m.READ_SET_ASIDE, self._on_read),
            **route(m.DELETE_SET_ASIDE, self._on_delete),
        }

    async def _on_list(
        self, context: RequestContext[m.ListSetAsideResponse], request: m.ListSetAsideRequest
    ) -> None:
        await self._on_disk(self._set_aside.load)
        copies = self._set_aside.copies
        names = sorted(name for name in copies if name > request.after)[: m.MAX_LISTED]
        listed = [
            m.SetAsideCopy(
                name=each.name,
                topic=each.topic,
                partition=each.partition,
                cause=self._upkeep.cause_of(each).value,
                start_offset=each.start_offset,
                size_bytes=each.size_bytes,
                missing_count=self._upkeep.missing.get(each, -1),
            )
            for each in map(copies.__getitem__, names)
        ]
        context.answer(m.ListSetAsideResponse(0, tuple(listed)))

    async def _on_read(
        self, context: RequestContext[m.ReadSetAsideResponse], request: m.ReadSetAsideRequest
    ) -> None:
        path = self._set_aside.path_of(self._known(request.name))
        start_offset = self._set_aside.copies[request.name].deleted_below
        start = Cursor(request.segment, max(request.position, 0))
        records, end = await self._on_disk(
            lambda: read_page(self._set_aside.files, path, start, _PAGE_BYTES, start_offset)
        )
        context.answer(m.ReadSetAsideResponse(0, *(end or Cursor(-1, 0)), records))

    async def _on_delete(
        self, context: RequestContext[m.DeleteSetAsideResponse], request: m.DeleteSetAsideRequest
    ) -> None:
        name = self._known(request.name)

        def delete() -> None:
            with self._logs.failures.recording_failed_syncs():
                self._set_aside.remove(name, Reason.OPERATOR)

        await self._on_disk(delete)
        self._log.warning("set_aside_deleted", directory=name, reason=Reason.OPERATOR.name)
        context.answer(m.DeleteSetAsideResponse(0))

    def _known(self, name: str) -> str:
        """Return the name of a copy. No other text of a client may become a path."""
        if name not in self._set_aside.copies:
            text = f"this broker has no set-aside copy named {name!r}: see `duolog aside list`"
            raise BrokerError(text, KafkaErrorCode.RESOURCE_NOT_FOUND)
        return name

    async def _on_disk[T](self, work: Callable[[], T]) -> T:
        try:
            return await run_on_disk(self._logs.workers.upkeep, work)
        except OSError as error:
            raise BrokerError(str(error), KafkaErrorCode.KAFKA_STORAGE_ERROR) from error
