"""Handles what the lines of an export say about their past: their schemas and dead letters.

Most files have neither, so the modules for them are imported late.
"""

from collections import defaultdict
from collections.abc import Callable, Mapping
from contextlib import AsyncExitStack
from typing import TYPE_CHECKING, Any, Final

from duolog import Error, TopicPartition
from duolog.admin.batches import Brokers
from duolog_protocol.batches.record_decoding import Record

from ...operations.records.dead_letters import failed_record_of, origin_of
from ..common.notices import warn
from .produce_input import Chunk, InputFormat
from .schema_options import serde_for

if TYPE_CHECKING:
    from duolog_registry.serde import Serde

_UNVERIFIED: Final = (
    "can mean another schema. To compare them, export with --decode, and name the registry with -r"
)


class ExportCheck:
    """Pass each chunk to `add`. Call `note_returned` when all records are stored."""

    def __init__(
        self, admin: Brokers, topic: str, form: InputFormat, url: str | None, stack: AsyncExitStack
    ) -> None:
        """`url` is that of the topic's registry, if it is known."""
        self._admin = admin
        self._topic = topic
        self._parts = [part for part in ("key", "value") if f"{part}-schema" not in form.ignored]
        self._url = url
        self._stack = stack
        self._serde: Serde | None = None
        self._letters: defaultdict[TopicPartition, dict[int, object]] = defaultdict(dict)
        """By the place of each dead letter that returns: the place of its original."""

    async def add(self, chunk: Chunk, place_of: Callable[[int], str]) -> None:
        """Raise Error unless each schema id means here what it meant in the export's cluster."""
        if not chunk.lines:
            return
        for part in self._parts:
            await self._require_schemas(chunk, part, place_of)
        for line, headers in zip(chunk.lines, chunk.records.headers, strict=True):
            match line:
                case {"topic": str(topic), "partition": int(partition), "offset": int(offset)}:
                    letter = Record(topic, partition, offset, -1, 0, None, None, headers)
                    if origin_of(letter) == self._topic:
                        self._letters[TopicPartition(topic, partition)][offset] = _original(letter)

    async def _require_schemas(
        self, chunk: Chunk, part: str, place_of: Callable[[int], str]
    ) -> None:
        from duolog_registry.serde import framed

        records, cluster_id = chunk.records, self._admin.cluster.metadata.cluster_id
        column = records.keys if part == "key" else records.values
        doubtful = []
        for at, line in enumerate(chunk.lines):
            # Older exports name no cluster, and a line without either field is not an export.
            text = line.get(f"{part}_decoded")
            if line.get("cluster", text) not in (None, cluster_id):
                frame = framed(column[at], records.headers[at], is_key=part == "key")
                if frame and frame.schema_id:
                    doubtful.append((records.labels[at], frame, text))

        if self._serde is None and any(text for *_, text in doubtful):
            self._serde = await self._stack.enter_async_context(serde_for(self._url))
        decoded = await self._serde.decode([x[1] for x in doubtful]) if self._serde else {}
        for label, frame, text in doubtful:
            if not text or frame not in decoded or decoded[frame].text != text:
                problem = "means another schema" if text and decoded else _UNVERIFIED
                raise Error(
                    f"{place_of(label)}: the {part} has the schema id {frame.schema_id}, which in "
                    f"this cluster {problem}. Use `topic copy` with `--to`, which takes the "
                    f"schemas along, or add `--ignore {part}-schema` to send the {part}s unchanged"
                )

    async def note_returned(self, arguments: Mapping[str, Any]) -> None:
        """Keep `topic copy --to-origin` from returning the stored dead letters once more."""
        for tp, originals in self._letters.items():
            try:
                await self._note_returned(tp, originals, arguments)
            except Error as error:
                warn(
                    f"the dead letters of {tp.topic} are stored, but don't count as returned, so "
                    f"`topic copy --to-origin` would send them again: {error}"
                )

    async def _note_returned(
        self, tp: TopicPartition, originals: dict[int, object], arguments: Mapping[str, Any]
    ) -> None:
        from ...operations.records.copying import note_returned
        from ...operations.records.windows import Unread, WindowReader

        # A receipt needs the unedited letter, and the export can be of another topic with its name.
        reader = WindowReader(self._admin, tp.topic, {}, is_committed_only=False)
        letters = []
        unread = Unread(tp.partition, min(originals), max(originals) + 1, 0)
        async for window in reader.windows([unread]):
            for table in reader.tables(window.batches):
                stored = [x for x in table.records() if origin_of(x) == self._topic]
                letters += [x for x in stored if originals.get(x.offset, ()) == _original(x)]
        if letters:
            await note_returned(self._admin, arguments, letters, self._topic)


def _original(letter: Record) -> tuple[int, int] | None:
    failed = failed_record_of(letter)
    return failed and (failed.partition, failed.offset)
