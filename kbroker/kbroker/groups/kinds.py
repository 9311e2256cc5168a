"""The common interface of the group types other than classic: consumer groups and share groups.

A group type is called a *kind* here. All kinds share one namespace of group ids.

When a coordinator loads `__consumer_offsets`, it passes the last value of each key to the group, in
any order. Compaction of that topic also removes the earlier values of a key. A kind must therefore
not depend on the order of its records; it builds its derived data in its method `start`, which the
coordinator calls after the last record.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sized
from typing import Final, Protocol

from duolog_protocol.tuples import NamedTuple

from .consumers.group import ConsumerGroup
from .consumers.records import Key as ConsumerKey
from .context import GroupContext
from .group_store import GroupStore
from .offsets_topic_records import KindKey
from .shares.group import ShareGroup
from .shares.records import KEY_VERSIONS as SHARE_KEYS


class Kind(Protocol):
    """The members of a group that is not classic. It writes its records to a `GroupStore`."""

    @property
    def group_type(self) -> str:
        """The type and the protocol type in ListGroups."""
        ...

    @property
    def state(self) -> str:
        """The state, with Kafka's name."""
        ...

    @property
    def members(self) -> Sized:
        """The members."""
        ...

    def restore(self, key: KindKey, value: bytes) -> None:
        """Take a record of the replay. Raises UnreadableRecordError."""
        ...

    def start(self) -> None:
        """Start the sessions of the members, after the replay."""
        ...

    def abandon(self) -> None:
        """Stop all timers: the group was deleted, or this broker is not its coordinator now."""
        ...

    def stored_keys(self) -> Iterable[bytes]:
        """Return the encoded keys of all records of the group, which its deletion removes."""
        ...


class KindOfGroup(NamedTuple):
    """An entry of the table of kinds."""

    key_versions: frozenset[int]
    """The versions of the keys of its records."""
    new: Callable[[str, GroupContext, GroupStore], Kind]
    """Creates an empty group with this id."""


KINDS: Final[dict[str, KindOfGroup]] = {
    "consumer": KindOfGroup(frozenset(ConsumerKey), ConsumerGroup),
    "share": KindOfGroup(frozenset(SHARE_KEYS), ShareGroup),
}
"""The kinds by their `group_type`."""
