"""Repairs the damaged batches of a log in place, with intact copies from other in-sync replicas.

The replica continues to lead or follow meanwhile, and the repair needs no free disk space. If the
repair fails, `replication.pure.replica_health` makes the replica copy the whole log from another
broker.
"""

from collections.abc import Sequence
from contextlib import closing
from functools import partial
from typing import Final

from duolog_protocol.broker.repair_messages import READ_REPLICA, ReadReplicaRequest
from duolog_protocol.errors import Error
from duolog_runtime.disk.executor import run_on_disk
from duolog_runtime.logs import Logger

from ...metadata.metadata_image import BrokerInfo
from ...network.broker_calls import BrokerCalls
from ...network.dialer import Dialer
from ...storage.maintenance import LogJob
from ...storage.manager.log_manager import LogManager
from ...storage.repair.patching import MismatchError, Patch, PatchFacts, refusal_to_patch
from ...storage.state.epoch_cache import EpochCache
from ..replica import Replica

REQUEST_MS: Final = 5_000


class BatchRepair:
    """Overwrites the corrupt batches of one replica with intact copies from other brokers."""

    def __init__(self, replica: Replica, logs: LogManager, dialer: Dialer, log: Logger) -> None:
        self._replica = replica
        self._logs = logs
        self._calls = BrokerCalls(REQUEST_MS, dialer)
        self._log = log

    async def run(self, sources: Sequence[BrokerInfo]) -> bool:
        """Replace each corrupt batch from one of `sources`. Returns whether all were repaired."""
        damage = self._replica.log.damage
        if not damage.places:
            return False  # a compaction or a search has found it, and knows no offset

        with closing(self._calls):
            while damage.places:
                offset = min(damage.places)
                for source in sources:
                    if await self._try_to_patch(offset, source):
                        break
                else:
                    return False
        return True

    async def _try_to_patch(self, offset: int, source: BrokerInfo) -> bool:
        topic, partition = self._replica.key
        try:
            size_bytes = await self._patch(offset, source)
        except (Error, MismatchError, OSError) as error:
            values = {"offset": offset, "source": source.broker_id, "reason": str(error)}
            self._log.info("batches_not_repaired", topic=topic, partition=partition, **values)
            return False
        values = {"offset": offset, "source": source.broker_id, "size_bytes": size_bytes}
        self._log.info("batches_repaired", topic=topic, partition=partition, **values)
        return True

    async def _patch(self, offset: int, source: BrokerInfo) -> int:
        """Overwrite the damage at an offset with a replica's batches; return the bytes written.

        `Patch` compares the local segment with the same batches from the broker `source`, and
        collects the differences. Raises MismatchError if they cannot safely be written.
        """
        log = self._replica.log
        worker = self._logs.workers.search
        log.check_online()

        # The comparison starts at an indexed batch before the damage. It runs in another thread, so
        # it gets its own copy of the leader epochs.
        generation = log.damage.generation
        segment = log.segments.items[log.segments.count_below(offset)]
        position = segment.offset_index.position_at_or_before(offset - 1)

        with closing(log.files.open(segment.path)) as file:
            patch = Patch(
                file,
                offsets=range(segment.base_offset, segment.end_offset),
                size_bytes=segment.size_bytes,
                epoch_of=EpochCache(log.files, "", log.epochs.entries).epoch_for_offset,
                damaged_offset=offset,
            )
            await run_on_disk(worker, partial(patch.start_at, position))

            # The differences are collected first, so that a mismatch leaves the file untouched.
            is_complete = False
            while not is_complete:
                topic, partition = self._replica.key
                request = ReadReplicaRequest(
                    topic, self._replica.topic_id, partition, patch.next_offset
                )
                response = await self._calls.call(source, READ_REPLICA, request)
                is_complete = await run_on_disk(
                    worker, partial(patch.take, bytes(response.records))
                )

            # The log may have been closed during the waits.
            log.check_online()

            # The patch is refused if it changes nothing, if another job is using the files, or if
            # the log has changed meanwhile (`generation` counts truncations and repairs). It is
            # also refused if recovery may have built producer state from the damaged bytes, because
            # that state would stay wrong.
            facts = PatchFacts(
                has_differences=patch.size_bytes > 0,
                changes_state=patch.changes_state,
                was_recovered=log.damage.was_recovered,
                first_generation=generation,
                generation=log.damage.generation,
                has_segment=segment in log.segments.items,
                is_in_use=not log.maintenance.allows(LogJob.PATCH),
            )
            if refusal := refusal_to_patch(facts):
                raise MismatchError(refusal.value)

            try:
                with log.maintenance.claim(LogJob.PATCH):
                    await run_on_disk(self._logs.workers.upkeep, partial(self._write, patch))
            except OSError as error:
                self._logs.failures.on_background_error("repair_not_written", error)
                raise

        # Whatever was derived from the damaged bytes is now out of date.
        segment.forget_damage()
        log.segments.reader.forget_positions()
        log.damage.on_repaired(range(offset, max(patch.next_offset, offset + 1)))
        return patch.size_bytes

    def _write(self, patch: Patch) -> None:
        with self._logs.failures.recording_failed_syncs():
            patch.write()
