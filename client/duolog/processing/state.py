"""`State`: the keys and values of one partition, and their stored form (`FORMAT.md`). No I/O.

The committed state stays in its stored form, so a restore decodes nothing, and a rollback only
forgets the values that were used since the last commit. A handler can change any of those in place,
so each is encoded at the commit, and written if it differs.
"""

from collections.abc import Callable, Iterator, MutableMapping
from datetime import date, datetime
from decimal import Decimal
from operator import attrgetter
from typing import Any, Final

import msgpack

from ..arguments import ArgumentTypeError

POSITIONS_KEY: Final = b"\xc1"
"""The changelog's key for the offsets of the input. No MessagePack value begins with this byte."""
_ABSENT: Final[Any] = object()
_KEY_TYPES: Final = frozenset({str, bytes, int, date, type(None)})
_KEY_OF: Final = attrgetter("key")
_VALUE_OF: Final = attrgetter("value")
_EXTENSIONS: Final[dict[type, tuple[int, Callable[[Any], Any]]]] = {
    tuple: (1, list),
    set: (2, list),
    Decimal: (3, str),
    datetime: (4, datetime.isoformat),
    date: (5, date.isoformat),
    int: (6, hex),  # beyond 64 bits
}
_READERS: Final[dict[int, Callable[[Any], Any]]] = {
    1: tuple,
    2: set,
    3: Decimal,
    4: datetime.fromisoformat,
    5: date.fromisoformat,
    6: lambda text: int(text, 16),
}

type StateValue = Any
"""Only the handler knows what it stores."""
type Changes = dict[bytes, bytes | None]
"""Stored keys with their stored values. None deletes a key."""


def _extension_of(value: Any) -> Any:
    """Refuse any type that would come back as another, such as a subclass of dict."""
    if type(value) not in _EXTENSIONS:
        raise ArgumentTypeError(
            f"the state cannot store a {type(value).__name__}: use None, bool, int, float, str, "
            "bytes, list, tuple, set, dict, Decimal, date or datetime"
        )
    code, simplify = _EXTENSIONS[type(value)]
    return msgpack.ExtType(code, _packer().pack(simplify(value)))


def _packer() -> Any:
    return msgpack.Packer(default=_extension_of, strict_types=True, buf_size=1024)


def _decoded(data: bytes) -> Any:
    return msgpack.unpackb(data, ext_hook=_of_extension, strict_map_key=False)


def _of_extension(code: int, data: bytes) -> Any:
    return _READERS[code](_decoded(data))


def _check_key(key: Any) -> None:
    """Refuse types whose equal values can have different stored forms, such as 1.0 and True."""
    if type(key) is tuple:
        for part in key:
            _check_key(part)
    elif type(key) not in _KEY_TYPES:
        raise ArgumentTypeError(
            f"a key of the state must be str, bytes, int, date, None or a tuple of these, "
            f"got {key!r}"
        )


class State(MutableMapping[Any, Any]):
    """The state of one partition, which a handler uses like a dict without a fixed order.

    A key is a str, bytes, an int, a date, None, or a tuple of these. A value can also be a bool, a
    float, a Decimal, a datetime, or a list, set or dict of such values. It can be changed in place.
    """

    def __init__(self) -> None:
        self._stored: dict[bytes, bytes] = {}
        self._used: dict[Any, Any] = {}
        """The present values of the keys that were used since the last commit."""
        self._stored_keys: dict[Any, bytes] = {}
        """The stored form of each of these keys."""
        self._encode: Callable[[Any], bytes] = _packer().pack

    def _use(self, key: Any) -> Any:
        if type(key) not in _KEY_TYPES:
            _check_key(key)
        stored_key = self._stored_keys[key] = self._encode(key)
        stored = self._stored.get(stored_key)
        value = self._used[key] = _ABSENT if stored is None else _decoded(stored)
        return value

    def get(self, key: Any, default: Any = None) -> StateValue:
        """Return the value of a key, or `default`."""
        value = self._used[key] if key in self._used else self._use(key)
        return default if value is _ABSENT else value

    def __getitem__(self, key: Any) -> Any:
        value = self._used[key] if key in self._used else self._use(key)
        if value is _ABSENT:
            raise KeyError(key)
        return value

    def __setitem__(self, key: Any, value: Any) -> None:
        if key not in self._used:
            self._use(key)
        self._used[key] = value

    def __delitem__(self, key: Any) -> None:
        self[key]  # raises KeyError
        self._used[key] = _ABSENT

    def __iter__(self) -> Iterator[Any]:
        unused = self._stored.keys() - self._stored_keys.values()
        used = [key for key, value in self._used.items() if value is not _ABSENT]
        return iter([*map(_decoded, sorted(unused)), *used])

    def __len__(self) -> int:
        count = len(self._stored)
        for key, value in self._used.items():
            count += (value is not _ABSENT) - (self._stored_keys[key] in self._stored)
        return count


class PartitionStore:
    """A `State`, with the offsets of the input and of the changelog that it reflects."""

    def __init__(self) -> None:
        self.state = State()
        self.changelog_end = 0
        """The committed state has all records of the changelog before this offset."""
        self._positions: dict[str, int] = {}
        """For the id of each input topic, the offset after the last handled record."""

    def position(self, topic_id: str) -> int:
        """Return the offset of the first record of an input that the state does not reflect."""
        return self._positions.get(topic_id, 0)

    def changes(self, positions: dict[str, int]) -> Changes:
        """Return what a commit must write after the records before these positions."""
        state = self.state
        changes: Changes = {}
        for key, value in state._used.items():
            try:
                stored = None if value is _ABSENT else state._encode(value)
            except Exception as error:
                error.add_note(f"in the state's value for {key!r}")
                raise
            stored_key = state._stored_keys[key]
            if stored != state._stored.get(stored_key):
                changes[stored_key] = stored
        changes[POSITIONS_KEY] = state._encode(self._positions | positions)
        return changes

    def roll_back(self) -> None:
        """Return to the committed state."""
        self.state._used.clear()
        self.state._stored_keys.clear()

    def on_restored(self, records: list[Any]) -> None:
        """Apply committed records of the changelog."""
        changes = dict(zip(map(_KEY_OF, records), map(_VALUE_OF, records), strict=True))
        self.on_committed(changes, records[-1].offset + 1)

    def on_committed(self, changes: Changes, changelog_end: int) -> None:
        """Apply changes that the changelog has before this offset."""
        stored: dict[bytes, Any] = self.state._stored
        stored |= changes
        if None in changes.values():
            for key in [key for key, value in changes.items() if value is None]:
                del stored[key]
        if positions := stored.pop(POSITIONS_KEY, None):
            self._positions = _decoded(positions)
        self.changelog_end = changelog_end
