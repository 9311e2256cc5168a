"""A program under construction, and the table of the functions that make random requests.

To cover another API, write a function with `@request` in a module `*_requests.py`.
"""

import random
from collections import defaultdict
from collections.abc import Callable, Sequence
from typing import Any

from .steps import INT32_MAX, Step
from .steps import topic_id as topic_id  # noqa: PLC0414

WAIT_MS = 60_000
MAKERS: dict[str, Callable[[Draft, Step], dict]] = {}
WEIGHTS: dict[str, dict[str, float]] = defaultdict(dict)
"""Subject of a program -> API -> frequency."""
SET_UPS: dict[str, Callable[[Draft], None]] = {}
"""Subject of a program -> function that adds its first steps, after the creation of the topics."""


def request(api: str, **weights: float) -> Callable:
    """Register a function that returns the fields of a request, for all versions at once.

    The function may change the step. `weights`: frequency in the programs of each subject.
    """

    def register(make: Callable) -> Callable:
        MAKERS[api] = make
        for subject, weight in weights.items():
            WEIGHTS[subject][api] = weight
        return make

    return register


def settings(values: dict[str, Any]) -> list[dict]:
    return [{"name": k, "value": None if v is None else str(v)} for k, v in values.items()]


def new_topic(name: str, count: int = 1, values: dict[str, Any] | None = None) -> dict:
    topic = {"name": name, "num_partitions": count, "replication_factor": 1}
    return topic | {"configs": settings(values or {})}


def assigned_topic(
    name: str, replicas: list[Sequence[int]], values: dict[str, Any] | None = None
) -> dict:
    """`replicas` has the brokers of each partition."""
    entries = [
        {"partition_index": at, "broker_ids": list(each)} for at, each in enumerate(replicas)
    ]
    return new_topic(name, -1, values) | {"replication_factor": -1, "assignments": entries}


class Draft(random.Random):
    """The steps so far, and the source of all random choices."""

    def __init__(self, seed: str, versions: dict[str, Sequence[int]], is_secure: bool) -> None:
        super().__init__(seed)
        self.versions, self.is_secure = versions, is_secure
        self.is_old = 0 in versions["Produce"]
        """Whether the program runs on Kafka 3.9."""
        self.steps: list[Step] = []
        self.subject = ""
        self.topics = {"@a": 2, "@b": 1}
        """Numbers of partitions."""
        self.has_clock_times = False
        """Whether the logs have timestamps from a clock. Which of them are equal is random."""
        self.style = self.random()
        """For choices that are the same in the whole program."""

    def add(self, api: str, fields: dict, version: int | None = None, **options: Any) -> None:
        """Add a given request."""
        version = self.choice(self.versions[api]) if version is None else version
        self.steps.append(Step(api, version, fields, **options))

    def add_random(self, api: str, actor: str = "client") -> Step:
        step = Step(api, self.choice(self.versions[api]), {}, actor)
        if self.is_secure:
            step.user = self.pick("", "%a", "%a", "%b")
        self.steps.append(step)
        step.fields = MAKERS[api](self, step)
        return step

    def create(self, values: dict[str, dict]) -> None:
        """Create topics with their settings, and learn their ids."""
        topics = [new_topic(name, self.topics.get(name, 1), each) for name, each in values.items()]
        self.add("CreateTopics", {"topics": topics, "timeout_ms": WAIT_MS})
        self.look_up(values)

    def look_up(self, names: Any, **options: Any) -> None:
        topics = [{"name": each} for each in names]
        self.add("Metadata", {"topics": topics, "allow_auto_topic_creation": False}, 12, **options)

    def chance(self, probability: float = 0.5) -> bool:
        return self.random() < probability

    def pick(self, *values: Any) -> Any:
        return self.choice(values)

    def mostly(self, usual: Any, *rare: Any) -> Any:
        return self.choice(rare) if self.chance(0.06) else usual

    def some(self, values: Sequence, least: int = 1) -> list:
        """Return up to three different values."""
        return self.sample(values, self.randint(least, min(len(values), 3)))

    def topic_names(self) -> list[str]:
        return self.some(list(self.topics)) + self.mostly([], ["@unknown"], ["@in valid"])

    def partitions(
        self, name: str, entries: str, make: Callable | None = None, only_known: bool = False
    ) -> list[dict]:
        """Return a list of topics with the fields `name` and `entries`; few do not exist.

        `make(topic, number)` returns the entry of a partition; the default is its number.
        """
        found = []
        for topic in self.some(list(self.topics)) if only_known else self.topic_names():
            numbers = self.some(range(self.topics.get(topic, 1)))
            numbers += [] if only_known else self.mostly([], [9], [-1], [INT32_MAX])
            found.append({name: topic, entries: [make(topic, n) if make else n for n in numbers]})
        return found
