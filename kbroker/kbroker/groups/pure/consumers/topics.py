"""The topics to which a consumer group's members subscribe, by name or by regular expression."""

from collections import Counter
from collections.abc import Callable, Iterator, Mapping
from typing import Final
from zlib import adler32, crc32

from ....coordinator.pure.patterns import Pattern
from ....metadata.metadata_image import TopicImage
from ..context import GroupContext
from ..group_store import GroupStore
from ..offsets_topic_records import KindKey
from .member import Profile
from .records import Key, encode_matches
from .steps import Steps

Topics = Mapping[str, TopicImage]
_NO_TOPICS: Final[Topics] = {}


class SubscribedTopics:
    """Counts the subscriptions of a group, and finds the topics that match their expressions."""

    def __init__(self, group_id: str, context: GroupContext, store: GroupStore) -> None:
        self.matches: dict[str, frozenset[str]] = {}
        """The topics of each expression that is resolved."""
        self.steps = Steps(context.timers)
        self._group_id = group_id
        self._context = context
        self._store = store
        self._names: Counter[frozenset[str]] = Counter()
        self._regexes: Counter[str] = Counter()
        self._resolved: dict[str, tuple[Topics, int]] = {}
        """The topics among which each expression was matched, and the time."""
        self._hashed: Topics | None = None
        self._hash = 0
        self.has_new_matches = False
        """Whether `matches` has changed in this group epoch."""

    def add(self, profile: Profile) -> None:
        """Count the subscription of a member."""
        self._names[profile.topic_names] += 1
        self._regexes[profile.regex] += 1
        if 1 in (self._names[profile.topic_names], self._regexes[profile.regex]):
            self._hashed = None

    def remove(self, profile: Profile) -> None:
        """Withdraw the subscription of a member."""
        names, regex = profile.topic_names, profile.regex
        self._names[names] -= 1
        self._regexes[regex] -= 1
        if not self._names[names]:
            del self._names[names]
            self._hashed = None
        if not self._regexes[regex]:
            del self._regexes[regex]
            self._resolved.pop(regex, None)
            self._hashed = None
            if self.matches.pop(regex, None) is not None:
                self._store.add([(KindKey(Key.REGEX, self._group_id, regex).encode(), None)])

    def of(self, profile: Profile) -> frozenset[str]:
        """Return the names of the topics of one member."""
        matches = self.matches.get(profile.regex)
        return profile.topic_names | matches if matches else profile.topic_names

    def names(self) -> frozenset[str]:
        """Return the names of the topics of all members."""
        return frozenset().union(*self._names, *self.matches.values())

    def metadata_hash(self) -> int:
        """Return a number that changes with the ids and sizes of the topics; 0 without topics."""
        topics = self._context.image().topics
        if topics is not self._hashed:
            known = [topics[name] for name in sorted(self.names() & topics.keys())]
            text = " ".join([f"{each.topic_id} {len(each.partitions)}" for each in known]).encode()
            self._hashed, self._hash = topics, crc32(text) << 31 ^ adler32(text) if known else 0
        return self._hash

    def resolve(self, regex: str, may_describe: Callable[[str], bool] | None) -> None:
        """Match an expression again if the topics have changed, or permissions may have."""
        context = self._context
        topics, now_ms = context.image().topics, context.clock.now_ms()
        seen, seen_ms = self._resolved.get(regex, (_NO_TOPICS, None))
        interval_ms = context.settings.group_consumer_regex_refresh_interval_ms
        is_fresh = seen_ms is not None and now_ms - seen_ms < interval_ms
        if seen_ms is not None and is_fresh and (seen is topics or seen.keys() == topics.keys()):
            self._resolved[regex] = topics, seen_ms
        elif not self.steps.is_running:
            self._resolved[regex] = topics, now_ms
            self.steps.run(self._match(regex, topics, may_describe))

    def _match(
        self, regex: str, topics: Topics, may_describe: Callable[[str], bool] | None
    ) -> Iterator[int]:
        pattern, found = Pattern(regex), []
        for name in list(topics):
            if pattern.matches(name) and (may_describe is None or may_describe(name)):
                found.append(name)
            yield pattern.cost(name)
        if regex in self._regexes and self.matches.get(regex) != frozenset(found):
            self.matches[regex] = frozenset(found)
            self._hashed, self.has_new_matches = None, True
            key = KindKey(Key.REGEX, self._group_id, regex).encode()
            self._store.add([(key, encode_matches(found, self._context.clock.wall_ms()))])


_names_by_id: list[tuple[Topics, dict[str, str]]] = [(_NO_TOPICS, {})]


def names_by_id(topics: Topics) -> Mapping[str, str]:
    """Return the names of all topics by their ids. The result for the last image is kept."""
    cached = _names_by_id[0]
    if cached[0] is not topics:
        cached = _names_by_id[0] = topics, {each.topic_id: name for name, each in topics.items()}
    return cached[1]
