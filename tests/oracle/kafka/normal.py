"""Make responses comparable: replace ids, addresses and times, and find the fields that differ."""

import re
from collections.abc import Iterator
from functools import cache
from typing import Any, NamedTuple

from .batches import decoded, normal_time
from .steps import UNKNOWN_PRODUCER, Step

ORDERED = {
    ("DescribeConfigs", "results"),
    ("DescribeConfigs", "synonyms"),
    ("AlterConfigs", "responses"),
    ("IncrementalAlterConfigs", "responses"),
    ("FindCoordinator", "coordinators"),
    ("DescribeTopicPartitions", "partitions"),
    ("LeaveGroup", "members"),
    ("DescribeTransactions", "transaction_states"),
}
"""Lists whose order is compared. In Kafka, the order of most others depends on hash tables."""
IDENTIFYING = {
    "name",
    "topic",
    "topic_name",
    "index",
    "partition",
    "partition_index",
    "partition_id",
    "group_id",
    "member_id",
    "transactional_id",
    "key",
    "api_key",
    "batch_index",
    "user",
    "resource_type",
    "resource_name",
    "pattern_type",
    "principal",
    "host",
    "operation",
    "permission_type",
    "mechanism",
    "entity",
    "entity_type",
    "entity_name",
    "first_offset",
    "source",
    "node_id",
    "broker_id",
}
"""Fields that identify an entry of a list. Entries without them are compared by position."""
_TIMES = {"timestamp", "log_append_time_ms", "last_timestamp", "transaction_start_time_ms"}
_SIGN_ONLY = {"port", "session_id", "total_bytes", "usable_bytes"}
_MEMBER_UUID = re.compile(r"(?:^|-)([0-9a-f-]{36}|[\w-]{22})(?<!AAAAAAAA)$")
"""The random part of a member id. Ids that a program has chosen are padded with A."""
_OF_OTHERS = re.compile(r"run[0-9a-f]{10}-|user\d{3}-|^__")
ABSENT = "absent"


@cache
def _fields(cls: Any, version: int) -> list[tuple[str, bool, bool]]:
    return [
        (name, each.is_struct_array(), each.is_struct())
        for name, each in cls.fields.items()
        if each.for_version_q(version)
    ]


@cache
def _identifying(cls: Any, version: int) -> list[str]:
    names = [name for name, *_ in _fields(cls, version)]
    found = [name for name in names if name in IDENTIFYING]
    return found or [name for name in names if name in ("topic_id", "producer_id")]


def _id_of(broker: Any) -> int:
    return broker.node_id if "node_id" in type(broker).fields else broker.broker_id


class Normalizer:
    """Turns the responses of one run into dicts, without the entries of other runs."""

    def __init__(self, prefix: str, user_prefix: str, *, is_cluster: bool = False) -> None:
        self._is_cluster = is_cluster
        self._prefix, self._user_prefix = prefix, user_prefix
        self.ids: dict[Any, str] = {}
        """Names for the producer ids and topic ids that the broker has assigned."""

    def __call__(self, api: str, message: Any, version: int) -> dict[str, Any]:
        found = {}
        for name, is_list, is_struct in _fields(type(message), version):
            value = getattr(message, name)
            if value is None:
                found[name] = None
            elif (api, name) == ("Fetch", "responses"):
                found[name] = self._fetched(value, version)
            elif name == "controller_id" and self._is_cluster:  # Kafka names a random broker
                found[name] = any(value == _id_of(each) for each in message.brokers)
            elif name == "coordinator_epoch" and self._is_cluster:  # the first leader is random
                found[name] = min(value, 0)
            elif name in ("replica_nodes", "replicas"):  # the first is the preferred leader
                found[name] = list(value)
            elif is_list:
                found[name] = self._entries(api, value, version)
                if (api, name) in ORDERED:
                    found[f"order of {name}"] = list(found[name])
            elif is_struct:
                found[name] = self(api, value, version)
            else:
                found[name] = self._value(name, value)
        return found

    def _entries(self, api: str, entries: list, version: int) -> dict[str, Any]:
        found = {}
        if api == "DeleteTopics":  # Kafka shuffles the results, also those with the same name
            entries = sorted(entries, key=lambda each: each.error_code)
        for entry in entries:
            names = _identifying(type(entry), version)
            if names == ["name"] and entry.name is None:
                names = ["topic_id", "error_code"]
            key = self.text(" ".join([self._key(each, getattr(entry, each)) for each in names]))
            if not _OF_OTHERS.search(key):
                while key in found:
                    key += "'"
                found[key] = self(api, entry, version)
        return found

    def _fetched(self, topics: list, version: int) -> dict[str, Any]:
        """Return the partitions of all topics: a topic can have several entries."""
        return {
            f"{self.text(topic.topic) or self.ids.get(topic.topic_id, topic.topic_id)}"
            f" {each.partition_index}": self("Fetch", each, version)
            for topic in topics
            for each in topic.partitions
        }

    def topic(self, entry: Any) -> str:
        """Return the name of a topic whose entry has either a name or an id."""
        return self.ids.get(entry.topic_id) or self.text(entry.name)

    def text(self, value: str) -> str:
        return value.replace(self._prefix, "@").replace(self._user_prefix, "%")

    def _value(self, name: str, value: Any) -> Any:
        if type(value) is int:
            if name == "producer_id" and value < UNKNOWN_PRODUCER:
                return self.ids.get(value, value)
            if name in _TIMES:
                return normal_time(value)
            return min(value, 1) if name in _SIGN_ONLY else value
        if type(value) is str:
            if name in ("member_id", "leader"):
                return _MEMBER_UUID.sub("-id", value)
            return bool(value) if name in ("cluster_id", "log_dir") else self.text(value)
        if name == "records":
            return decoded(bytes(value), self.ids, hides_coordinator=self._is_cluster)
        if name == "topic_id":
            return self.ids.get(value, "id")
        if isinstance(value, bytes | memoryview):
            return bytes(value).replace(self._prefix.encode(), b"@")
        if name == "subscribed_topic_names":
            return sorted(map(self.text, value))
        return sorted(value) if isinstance(value, list | set) else value

    def _key(self, name: str, value: Any) -> str:
        if name == "entity":
            return str(sorted(f"{each.entity_type}={each.entity_name}" for each in value))
        if name == "topic_id" and value and value.version == 5 and value not in self.ids:
            return str(value)  # an id that the program has invented
        return str(value and self._value(name, value))


class Difference(NamedTuple):
    """A field with different values."""

    step: Step
    path: tuple
    theirs: Any
    ours: Any
    parents: tuple[tuple[dict, dict], ...]
    """The structures of both responses that contain the field, from the outside."""

    @property
    def their_entry(self) -> dict:
        return self.parents[-1][0]

    @property
    def our_entry(self) -> dict:
        return self.parents[-1][1]

    @property
    def field(self) -> str:
        """The name of the field; for an absent entry, the name of its list."""
        return str(self.path[-2 if ABSENT in (self.theirs, self.ours) else -1])

    @property
    def kind(self) -> str:
        """A text that is equal for the differences that probably have the same cause."""
        is_code = self.field.endswith("error_code") or self.field == "outcome"
        values = f": Kafka {self.theirs}, kbroker {self.ours}" if is_code else ""
        if not is_code and (code := self.their_entry.get("error_code")):
            return f"{self.step.api} {self.field} beside error {code}"
        if "configs" in self.path[:-1]:
            values = f" of {self.path[self.path.index('configs') + 1]}"
        note = f" ({self.step.note})" if self.step.note else ""
        return f"{self.step.api} {self.field}{values}{note}"

    def __str__(self) -> str:
        place = "/".join(map(str, self.path))
        text = f"{place}: Kafka {repr(self.theirs)[:300]}, kbroker {repr(self.ours)[:300]}"
        for name, entry in (("Kafka", self.their_entry), ("kbroker", self.our_entry)):
            if entry.get("error_message"):
                text += f"; {name}: {entry['error_message'][:200]!r}"
        return text


def differences(
    step: Step, theirs: dict, ours: dict, path: tuple = (), parents: tuple = ()
) -> Iterator[Difference]:
    """Yield the fields that differ. A different error hides the other fields beside it."""
    parents = (*parents, (theirs, ours))
    errors = [name for name in ("outcome", "error_code") if theirs.get(name) != ours.get(name)]
    for name in errors[:1] or theirs | ours:
        their, our = theirs.get(name, ABSENT), ours.get(name, ABSENT)
        if their == our:
            continue
        if type(their) is dict and type(our) is dict:
            yield from differences(step, their, our, (*path, name), parents)
        elif not str(name).startswith("order of") or sorted(their) == sorted(our):
            yield Difference(step, (*path, name), their, our, parents)
