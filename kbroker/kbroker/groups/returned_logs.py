"""Finds the groups that have skipped records while these were on a volume that was not mounted.

A sole replica that starts without its volume continues at its ceiling, and its groups commit the
new offsets. When the volume is back, its broker writes a `Return` to zkserver. Each coordinator
adds its groups that have passed the returned records, and reports them as a problem until they are
rewound. The list is stored, because later commits look like those of any other group.
"""

import asyncio
from collections.abc import Callable
from contextlib import suppress
from typing import TYPE_CHECKING, Final

from duolog.zk import ZkClient
from duolog_protocol.broker.activity_messages import WENT_BACK
from duolog_protocol.errors import Error, NoNodeError
from duolog_runtime.clocks import Clock

from ..metadata import ceiling_znodes as layout
from ..metadata.ceiling_znodes import Return
from ..metadata.metadata_image import MetadataImage
from ..metadata.topic_rules.topic_names import CONSUMER_OFFSETS
from ..metadata.znodes import CorruptZnodeError

if TYPE_CHECKING:
    from .group_coordinator import GroupCoordinator
    from .pure.group import Group

_CHECK_SECONDS: Final = 0.5


class ReturnedLogs:
    """This broker's part in the lists of groups that must be rewound."""

    def __init__(
        self,
        zk: ZkClient,
        image: Callable[[], MetadataImage],
        groups: Callable[[], GroupCoordinator | None],
        clock: Clock,
    ) -> None:
        self._zk = zk
        self._image = image
        self._groups = groups
        self._clock = clock
        self._is_due = asyncio.Event()
        self._listed_ms: dict[tuple[str, str], int] = {}
        """By topic id and group: since when this broker knows that the group must be rewound."""
        self.skipped: dict[tuple[str, str], tuple[int, ...]] = {}
        """By topic and group, for the groups of this broker: the partitions to rewind."""

    async def run(self, registered: asyncio.Event) -> None:
        """Follow the znodes until cancelled. Without any, this costs only a watch."""
        self._zk.add_listener(self._wake)  # a new session has no watches
        try:
            while True:
                await registered.wait()
                self._is_due.clear()
                is_idle = False
                with suppress(Error):
                    is_idle = not await self._check_all()
                with suppress(TimeoutError):
                    async with asyncio.timeout(None if is_idle else _CHECK_SECONDS):
                        await self._is_due.wait()
        finally:
            self._zk.remove_listener(self._wake)

    def _wake(self, _event: object) -> None:
        self._is_due.set()

    async def _check_all(self) -> bool:
        """Return whether there are any returned logs."""
        topic_ids: list[str] = []
        if await self._zk.exists(layout.RETURNS, watch=self._wake):
            topic_ids = await self._zk.get_children(layout.RETURNS, watch=self._wake)

        skipped = {}
        listed_ms = {}
        for topic_id in topic_ids:
            with suppress(NoNodeError, CorruptZnodeError):
                returned = await self._check(topic_id)
                for group_id, numbers in returned.groups.items():
                    if self._own_groups(group_id) is not None:
                        key = topic_id, group_id
                        skipped[returned.topic, group_id] = numbers
                        listed_ms[key] = self._listed_ms.get(key, self._clock.now_ms())
        self.skipped = skipped
        self._listed_ms = listed_ms
        return bool(topic_ids)

    async def _check(self, topic_id: str) -> Return:
        """Update one znode with this broker's groups, and delete it when nothing is left to do."""
        path = layout.return_path(topic_id)
        data, stat = await self._zk.get(path)
        old = layout.decode_return(topic_id, data)

        image = self._image()
        offsets_topic = image.topics.get(CONSUMER_OFFSETS)
        numbers = set(offsets_topic.partitions if offsets_topic else ())
        new = self._without_rewound(topic_id, self._with_unchecked(topic_id, old, numbers))

        # The offsets of a deleted topic are deleted too, so its groups leave the list as well.
        if not new.groups and new.checked >= numbers and CONSUMER_OFFSETS not in image.unreadable:
            await self._zk.delete(path, stat.version)
        elif new != old:
            await self._zk.set(path, layout.encode_return(new), stat.version)
        return new

    def _with_unchecked(self, topic_id: str, returned: Return, numbers: set[int]) -> Return:
        """Add the groups of those partitions of `__consumer_offsets` that nobody has checked."""
        host = self._groups()
        checked = set(returned.checked)
        groups = dict(returned.groups)
        for offsets_partition in numbers - checked:
            coordinator = None if host is None else host.find_partition(offsets_partition)
            if coordinator is None or isinstance(coordinator, int):
                continue

            checked.add(offsets_partition)
            for group_id, group in coordinator.groups.items():
                passed = {
                    number
                    for number, log in returned.logs.items()
                    if group.position(returned.topic, topic_id, number) >= log.resumed_offset
                }
                if passed:
                    groups[group_id] = tuple(sorted(passed.union(groups.get(group_id, ()))))
        return returned._replace(checked=frozenset(checked), groups=groups)

    def _without_rewound(self, topic_id: str, returned: Return) -> Return:
        groups = {}
        for group_id, numbers in returned.groups.items():
            own = self._own_groups(group_id)
            if own is None:
                groups[group_id] = numbers
            elif group_id in own:
                group = own[group_id]
                left = [
                    number
                    for number, log in returned.logs.items()
                    if number in numbers
                    and self._lowest_position(group, returned.topic, topic_id, number)
                    >= log.end_offset
                ]
                if left:
                    groups[group_id] = tuple(sorted(left))
        return returned._replace(groups=groups)

    def _lowest_position(self, group: Group, topic: str, topic_id: str, number: int) -> int:
        """Include recent resets, since a fast consumer can catch up between two checks."""
        now_ms = self._clock.now_ms()
        listed_for_ms = now_ms - self._listed_ms.get((topic_id, group.group_id), now_ms)
        resets = [
            event.new_offset
            for event in group.offset_history().events
            if (event.kind, event.topic, event.partition) == (WENT_BACK, topic, number)
            and event.age_ms < listed_for_ms
        ]
        return min([group.position(topic, topic_id, number), *resets])

    def _own_groups(self, group_id: str) -> dict[str, Group] | None:
        """Return the groups of this group's coordinator; None if that is not loaded here."""
        host = self._groups()
        coordinator = None if host is None else host.find(group_id, may_be_unnamed=True)
        return None if coordinator is None or isinstance(coordinator, int) else coordinator.groups
