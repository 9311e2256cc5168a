"""Seeded random programs. Each has one subject, which decides how frequent each API is."""

from importlib import import_module
from pathlib import Path
from typing import NamedTuple

from duolog_protocol.kafka.layouts import KAFKA_APIS

from .draft import SET_UPS, WEIGHTS, Draft
from .security_requests import acl
from .steps import HOUR_MS, INT64_MAX, Step
from .stories import STORIES
from .transaction_requests import PRODUCERS, TIMEOUT_MS

for _path in sorted(Path(__file__).parent.glob("*_requests.py")):
    import_module(f"{__package__}.{_path.stem}")  # registers its requests

VERSIONS = {
    each.name: range(each.min_version, each.max_version + 1) for each in KAFKA_APIS.values()
}
"""All that kbroker supports."""
DROPPED = {
    "Produce": 3,
    "Fetch": 4,
    "OffsetCommit": 2,
    "CreateTopics": 2,
    "OffsetForLeaderEpoch": 2,
    **dict.fromkeys(("ListOffsets", "OffsetFetch", "DeleteTopics", "WriteTxnMarkers"), 1),
    **dict.fromkeys(("DescribeConfigs", "DescribeLogDirs", "AlterReplicaLogDirs"), 1),
    **dict.fromkeys(("DescribeAcls", "CreateAcls", "DeleteAcls"), 1),
}
"""Kafka 4 has dropped the versions below these (KIP-896)."""
CURRENT_VERSIONS = {api: each[DROPPED.get(api, 0) :] for api, each in VERSIONS.items()}
OLD_ENDS = {
    "Metadata": 13,
    "DescribeGroups": 6,
    "ApiVersions": 5,
    "EndTxn": 5,
    "TxnOffsetCommit": 5,
    "DeleteGroups": 3,
    "AlterPartitionReassignments": 1,
    "DescribeCluster": 2,
    "ListTransactions": 2,
}
"""Kafka 3.9 has only the versions below these."""
OLD_APIS = {each.name for key, each in KAFKA_APIS.items() if key <= 66} - {"UpdateFeatures"}
LENGTHS = {"records": 600, "groups": 500, "transactions": 500, "topics": 200, "shares": 300}
"""Number of steps by subject; 100 for other subjects."""
SUBJECTS = [
    "story",
    "records",
    "groups",
    "transactions",
    "topics",
    "settings",
    "story",
    "records",
    "groups",
    "transactions",
    "security",
]
SUBJECTS += sorted(WEIGHTS.keys() - set(SUBJECTS))
OUTAGE = "outage"
"""Subject of a story that stops or starts brokers. It runs once, and is compared to its end."""
OLD_INTERVAL = 7
"""One in so many programs uses the dropped versions."""
PIPELINED = {"Produce", "Fetch", "ListOffsets", "OffsetCommit", "OffsetFetch", "Heartbeat"}
PIPELINED |= {api for api in VERSIONS if api.startswith(("Describe", "List", "Add"))}


class Program(NamedTuple):
    number: int
    subject: str
    is_old: bool
    steps: list[Step]

    def counts(self, step: Step) -> bool:
        """Whether this program's Kafka is the reference for the step."""
        return not self.is_old or step.version < DROPPED.get(step.api, 0)


def program(
    seed: int, number: int, is_secure: bool = False, subject: str = "", served: dict | None = None
) -> Program:
    """`served` has the largest version by API key of a release without Kafka 4's groups."""
    omitted = ["story"] * is_secure + ["consumers", "shares"] * bool(served)
    subjects = [subject] if subject else [each for each in SUBJECTS if each not in omitted]
    subject = subjects[number % len(subjects)]
    is_old = subject != "story" and number % OLD_INTERVAL == 1
    versions = dict(CURRENT_VERSIONS)
    for key, last in (served or {}).items():
        api = KAFKA_APIS[key].name
        versions[api] = range(versions[api].start, last + 1)
    if is_old:
        versions = {api: each for api, each in versions.items() if api in OLD_APIS}
        versions |= {api: range(end) for api, end in (DROPPED | OLD_ENDS).items()}
        versions["OffsetFetch"] = range(8)
        versions["Produce"] = [0, 1, 2, 7]
        versions["OffsetCommit"] = [0, *[1] * 50]  # the first version ends a comparison
    d = Draft(f"{seed} {number}", versions, is_secure)
    d.subject = subject
    if subject == "story":
        STORIES[number * subjects.count(subject) // len(subjects) % len(STORIES)](d)
    else:
        set_up(d)
        _add_requests(d, is_old)
    return Program(number, subject, is_old, d.steps)


def set_up(d: Draft) -> None:
    if d.is_secure:
        d.add("CreateAcls", {"creations": [acl(d) for _ in range(d.pick(5, 15, 30))]}, 3)
    if d.subject == "security":
        return
    kept = {"retention.ms": -1, "segment.ms": INT64_MAX}
    special = {}
    if d.subject == "records":
        special = d.pick(
            {"message.timestamp.type": "LogAppendTime"},
            {"cleanup.policy": "compact"},
            {"max.message.bytes": 2000},
            {"min.insync.replicas": 2},
            {"message.timestamp.before.max.ms": 100 * HOUR_MS},
            {"message.timestamp.after.max.ms": INT64_MAX, "index.interval.bytes": 0},
        )
    d.has_clock_times = d.subject != "records" or "message.timestamp.type" in special
    d.create({"@a": kept, "@b": kept | special})
    if d.subject == "topics":
        d.topics["@c"] = 1
    for actor in PRODUCERS:
        name = f"@{actor}" if d.subject == "transactions" else None
        fields = {"transactional_id": name, "transaction_timeout_ms": TIMEOUT_MS}
        d.add("InitProducerId", fields, actor=actor)
    if d.subject in SET_UPS:
        SET_UPS[d.subject](d)


def _add_requests(d: Draft, is_old: bool) -> None:
    weights = {"CreateAcls": 1, "DeleteAcls": 0.5} if d.is_secure else {}
    weights |= {api: each for api, each in WEIGHTS[d.subject].items() if api in d.versions}
    if is_old:
        weights = {api: each * (4 if api in DROPPED else 1) for api, each in weights.items()}
    pipelined_count = 0
    count = LENGTHS.get(d.subject, 100) // (3 if is_old else 1)
    for api in d.choices(list(weights), list(weights.values()), k=count):
        step = d.add_random(api)
        pipelined_count = 8 if d.chance(0.15) else pipelined_count - 1
        # A broker reports an error with acks=0 by closing the connection, which loses responses.
        is_safe = step.fields.get("acks") != 0 and step.actor != "session"
        # kbroker keeps the order of each transactional id, not that between several ids.
        is_safe &= step.fields.get("transactional_id") is None or api != "Produce"
        step.is_pipelined = pipelined_count > 0 and api in PIPELINED and is_safe
        if api == "JoinGroup" and d.chance(0.4):
            add_rebalance(d)


def add_rebalance(d: Draft) -> None:
    for api in ("JoinGroup", "SyncGroup"):
        for actor in d.sample(["g1", "g2"], 2):
            d.add_random(api, actor)
