"""Detects which topics have changed in zkserver since the broker read them.

Every broker sets one recursive watch on the topics, one each on the settings of topics and groups,
and one on the registrations of brokers. A broker therefore learns its new leaderships from
zkserver; the controller sends no requests to it.
"""

import asyncio
from collections.abc import Callable, Mapping
from typing import Final

from duolog.zk import WatchStream, ZkClient
from duolog_protocol.errors import Error
from duolog_protocol.types import EventType

from ..metadata import znodes
from ..metadata.metadata_image import MetadataImage

_WATCHED: Final = (znodes.TOPICS, znodes.TOPIC_CONFIGS, znodes.GROUP_CONFIGS, znodes.BROKER_IDS)
_UNKNOWN_ZXID: Final = 1 << 63
"""Later than every zxid. ZooKeeper 3.8 sends none with its events."""

Changed = Mapping[str, frozenset[int] | None]
"""Changed topics, each with the numbers of the partitions whose states have changed.

None means that the whole topic must be read.
"""


class TopicChanges:
    """Collects the names of changed topics from watch events."""

    def __init__(self, zk: ZkClient, on_changed: Callable[[], None]) -> None:
        self._zk = zk
        self._on_changed = on_changed
        self._streams: list[WatchStream] = []
        self._tasks: list[asyncio.Task[None]] = []
        self._are_all_changed = True
        """Whether the next `take` returns None: all topics count as changed."""
        self._newest_zxids: dict[tuple[str, int | None], int] = {}
        """zxid of the last change by (topic, partition); partition None means the topic itself."""
        self._ignored_zxids: dict[str, int] = {}
        self._groups: set[str] | None = None

    async def watch(self) -> None:
        """Set the watches, unless they are active. New watches make all topics count as changed."""
        if len(self._tasks) == len(_WATCHED) and not any(task.done() for task in self._tasks):
            return
        self.stop()
        self.invalidate_all()
        for path in _WATCHED:
            stream = self._zk.events(path, recursive=True)
            self._streams.append(stream)
            await stream.__aenter__()
            self._tasks.append(self._zk.spawn(f"watch {path}", self._follow(path, stream)))

    def stop(self) -> None:
        """Remove the watches."""
        for task in self._tasks:
            task.cancel()
        for stream in self._streams:
            stream.close()
        self._tasks.clear()
        self._streams.clear()

    def invalidate_all(self) -> None:
        """Treat all topics and groups as changed."""
        self._are_all_changed, self._groups = True, None

    def take_groups(self) -> set[str] | None:
        """Return the names of the znodes of groups that changed since the last call; None: all."""
        changed, self._groups = self._groups, set()
        return changed

    def ignore(self, topic: str, zxid: int) -> None:
        """Leave out the creation of a topic by this broker, which puts it into the image itself."""
        self._ignored_zxids[topic] = zxid

    def take(self, image: MetadataImage) -> Changed | None:
        """Return the topics that changed since the last call; None means all topics.

        Leaves out partition states that the image already has: the controller's own writes are in
        its image. A caller that fails to read the returned topics must call `invalidate_all`.
        """
        newest, self._newest_zxids = self._newest_zxids, {}
        ignored, self._ignored_zxids = self._ignored_zxids, {}
        if self._are_all_changed:
            self._are_all_changed = False
            return None
        changed: dict[str, frozenset[int] | None] = {}
        numbers: dict[str, set[int]] = {}
        for (topic, number), zxid in newest.items():
            if number is None:
                if ignored.get(topic) != zxid or topic not in image.topics:
                    changed[topic] = None
            elif (state := image.partition(topic, number)) is None:
                changed[topic] = None  # the topic has new partitions
            elif state.state_zxid < zxid:
                numbers.setdefault(topic, set()).add(number)
        return {topic: frozenset(each) for topic, each in numbers.items()} | changed

    async def _follow(self, path: str, stream: WatchStream) -> None:
        try:
            async for event in stream:
                if event.type is EventType.COMPACTED:  # zkserver no longer knows some events
                    self.invalidate_all()
                elif path == znodes.GROUP_CONFIGS:
                    if self._groups is not None and (name := event.path[len(path) + 1 :]):
                        self._groups.add(name)
                elif path != znodes.BROKER_IDS and not self._note(
                    event.path[len(path) + 1 :], event.zxid if event.zxid >= 0 else _UNKNOWN_ZXID
                ):
                    continue
                self._on_changed()
        except Error:
            # The session has ended, or the event queue was full. The callback makes the broker call
            # `watch` again, which sets new watches.
            self._on_changed()

    def _note(self, path: str, zxid: int) -> bool:
        """Record a change at `path`, which is relative to a watched path.

        Returns false for znodes without information, such as the parents of the partition states.
        """
        match path.split("/"):
            case [topic] if topic:
                # Topics and settings have separate streams, which are not in order with each other.
                known = self._newest_zxids.get((topic, None), zxid)
                self._newest_zxids[topic, None] = max(known, zxid)
            case [topic, "partitions", number, "state"] if number.isdecimal():
                self._newest_zxids[topic, int(number)] = zxid
            case _:
                return False
        return True
