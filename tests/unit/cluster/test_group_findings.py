"""The rules that give a group its status."""

import dataclasses

import pytest

from duolog import TopicPartition
from duolog.values import GroupDescription, GroupMember, TransactionDescription
from duolog_cluster.operations.group_status.facts import PATIENCE_MS, GroupFacts
from duolog_cluster.operations.group_status.findings import findings_of
from duolog_cluster.operations.group_status.presence import presence_of
from duolog_cluster.operations.group_status.refusal_rules import absence_findings
from duolog_cluster.operations.group_status.report import GroupReport, PartitionProgress
from duolog_cluster.operations.records.batches import NextRecord
from duolog_protocol.broker import activity_messages as am
from tests.harness.advice import commands_in, usage_error

MINUTE, NOW = 60_000, 10**12
MEMBER = GroupMember("m", None, "app", "h", ("t",), (TopicPartition("t", 0),))


def partition(number=0, *, quiet=0, waited=0, committed=10, end=350, owner=MEMBER, **more):
    more.setdefault("next", NextRecord(committed or 0, NOW - waited * MINUTE))
    tp = TopicPartition("t", number)
    return PartitionProgress(
        tp, committed, owner, end, committed or 0, commit_age_ms=quiet * MINUTE, **more
    )


def held(minutes, quiet=9, name="w"):
    found = TransactionDescription(name, "Ongoing", 1, 0, 0, NOW - minutes * MINUTE, ())
    return partition(quiet=quiet, next=NextRecord(10, None), transaction=found)


def change(kind, minutes=3, *, returned=False, connected=False, member="m"):
    return am.GroupChange(minutes * MINUTE, kind, member, "app", "it left", returned, connected)


def refusal(api, code, topic="t", group="", connection="h:1", age_ms=0):
    return am.ClientRequests(api, code, "app", "h", topic, group, "", connection, 5, age_ms, age_ms)


def first(*partitions, changes=(), refusals=(), members=(MEMBER,), state="Stable", awaited=()):
    group = GroupDescription("g", state, "consumer", "range", members)
    activity = am.GroupActivity("g", NOW, changes, (), ())._replace(awaited=awaited)
    report = GroupReport(group, partitions or [partition()], {"t"}, activity, refusals)
    report.presence = presence_of([each.member_id for each in members], activity)
    for each in report.partitions:
        each.owner_ms = changes[-1].age_ms if changes else NOW
    if not members:
        report.subscribed = set()
        report.partitions = [dataclasses.replace(each, owner=None) for each in report.partitions]

    findings = findings_of(GroupFacts(report, {"t"}, NOW, PATIENCE_MS))
    for words in commands_in(" ".join(finding.remedy for finding in findings)):
        assert not usage_error(words), words
    return findings[0]


def runs(*starts, minutes=0.2, end="left"):
    """Return the changes of members that have joined at these ages, and have ended soon after."""
    steps = ("joined", 0), (end, minutes)
    return [change(kind, at - later, member=f"m{at}") for at in starts for kind, later in steps]


def crowd(kind, minutes, count=10):
    return [change(kind, minutes, member=f"n{number}") for number in range(count)]


def restarts(*ages):
    reason = "it replaced the static member pod-0"
    ids = [f"m{each}" for each in ages[:-1]] + ["m"]
    return [
        change("joined", x, member=y)._replace(reason=reason)
        for x, y in zip(ages, ids, strict=True)
    ]


def stuck(number=0, **more):
    return partition(number, quiet=60, waited=60, **more)


OTHER = MEMBER._replace(member_id="n0")
JOINED = [change("joined", 0.1)]


HEALTHY = {
    "commits once a minute": lambda: first(partition(quiet=1, waited=1)),
    "one long poll": lambda: first(partition(quiet=4, waited=60)),
    "busy elsewhere": lambda: first(partition(quiet=30, waited=60), partition(1, waited=60)),
    "first record after a pause": lambda: first(partition(quiet=600)),
    "has skipped old records": lambda: first(partition(quiet=60, waited=600, committed=None)),
    "only a marker": lambda: first(partition(quiet=60, end=11, next=NextRecord(11, None))),
    "long transaction with offsets": lambda: first(partition(quiet=1, has_pending_commit=True)),
    "young transaction": lambda: first(held(1)),
    "new member at a transaction": lambda: first(held(9), changes=JOINED),
    "scaled down": lambda: first(
        partition(waited=60), changes=crowd("joined", 9) + crowd("left", 1)
    ),
    "scaled up in a backlog": lambda: first(
        partition(waited=60),
        stuck(1, owner=OTHER),
        members=(MEMBER, OTHER),
        changes=crowd("joined", 0.1, 1),
    ),
    "scaled up and down after a pause": lambda: first(
        stuck(), changes=[change("joined", 1), *crowd("joined", 1), *crowd("left", 0.5)]
    ),
    "job between two runs": lambda: first(stuck(), changes=runs(181, 121, 61), members=()),
    "job at its start": lambda: first(stuck(), changes=runs(181, 121, 61) + JOINED),
    "job that found nothing": lambda: first(
        partition(quiet=600, waited=30), changes=runs(181, 121, 61), members=()
    ),
    "frequent job": lambda: first(
        partition(waited=1), changes=runs(*range(10, 0, -1), 0.5) + JOINED
    ),
    "job in a backlog": lambda: first(
        partition(quiet=10, waited=60), stuck(1), changes=runs(31, 21, 11), members=()
    ),
    "job that has left a topic": lambda: first(
        partition(quiet=10, end=10),
        dataclasses.replace(stuck(), tp=TopicPartition("old", 0)),
        changes=runs(31, 21, 11),
        members=(),
    ),
    "restarted once": lambda: first(stuck(), changes=runs(1) + JOINED),
    "deployed": lambda: first(
        changes=[*map(change, ["removed", "joined", "rejoined"] * 12)], members=(MEMBER,) * 12
    ),
    "left at once": lambda: first(changes=[change("joined"), change("left", returned=True)] * 2),
    "recovered": lambda: first(changes=[change("left", 11, returned=True)] * 9),
    "stopped": lambda: first(changes=[change("left")], members=()),
    "refused producer": lambda: first(refusals=[refusal("Produce", 10)]),
    "granted since": lambda: first(refusals=[refusal("Fetch", 29, age_ms=2 * MINUTE)]),
}
TROUBLED = [
    ("stalled", lambda: first(partition(quiet=5, waited=5))),
    ("stalled", lambda: first(partition(quiet=2, waited=2), partition(1))),
    ("no-commits", lambda: first(partition(quiet=9, committed=None, arrival_ms=NOW - 6 * MINUTE))),
    ("unassigned", lambda: first(partition(quiet=9, waited=9, owner=None))),
    ("blocked", lambda: first(held(2))),
    ("unstable", lambda: first(changes=[change("left", returned=True)] * 2, members=())),
    ("unstable", lambda: first(stuck(), changes=runs(*range(9, 0, -1), 0.7, 0.5))),
    ("stalled", lambda: first(stuck(), changes=runs(9, 5), members=())),
    ("stalled", lambda: first(stuck(), changes=runs(9, 5) + JOINED)),
    ("stalled", lambda: first(stuck(), changes=runs(9, 5, end="removed"))),
    ("stalled", lambda: first(stuck(), changes=[change("joined", 2, member="x"), *restarts(1, 0)])),
    ("stalled", lambda: first(stuck(), changes=[change("left", 0.2, member="old"), *JOINED])),
    ("stalled", lambda: first(stuck(), changes=crowd("joined", 0, 1), state="PreparingRebalance")),
    (
        "stalled",
        lambda: first(stuck(), partition(1, quiet=5, waited=4), changes=runs(9, 5.1), members=()),
    ),
    ("unstable", lambda: first(changes=[change("rejoined")] * 10)),
    ("dropped-out", lambda: first(changes=[change("left", 60, connected=True)], members=())),
    ("dropped-out", lambda: first(changes=[change("removed", connected=True)], members=())),
    ("blocked", lambda: first(partition(quiet=3, committed=None, has_pending_commit=True))),
    ("rebalancing", lambda: first(changes=[change("joined")], state="PreparingRebalance")),
    ("refused", lambda: first(refusals=[refusal("Fetch", 29)])),
    ("out-of-range", lambda: first(partition(end=9))),
    ("unavailable", lambda: first(partition(end=None))),
]


@pytest.mark.parametrize("name", HEALTHY)
def test_a_healthy_group_gets_no_warning(name):
    assert not HEALTHY[name]().is_warning


@pytest.mark.parametrize(("status", "find"), TROUBLED)
def test_a_troubled_group_gets_a_warning_with_a_remedy(status, find):
    found = find()
    assert found.status == status and found.is_warning and found.remedy


def test_a_commit_at_each_last_record_is_named():
    short = partition(quiet=1, waited=2, end=11)
    assert first(short).status == first(short, members=()).status == "one-short"
    assert first(short, partition(1, end=10)).status == "behind"
    assert first(partition(quiet=2, waited=1, end=11)).status == "behind"  # a new record


def test_a_group_that_keeps_up_differs_from_a_slow_one():
    assert first(partition(waited=0.02)).status == "active"
    assert first(partition(next=None)).status == "behind"
    slow = first(partition(waited=6))
    assert (slow.status, slow.is_warning) == ("behind", False)
    assert "6 min behind" in slow.evidence and "add members" in slow.remedy


def test_a_crash_loop_names_its_record_before_it_is_a_warning():
    young = first(partition(quiet=1, waited=1), changes=runs(0.9, 0.6, 0.3), members=())
    assert (young.status, young.is_warning) == ("behind", False)
    assert "stopped 3 times without getting past offset 10 of t-0" in young.evidence


@pytest.mark.parametrize("connected", [False, True])
@pytest.mark.parametrize("earlier", [[], runs(9, 6, end="removed")], ids=["once", "again"])
def test_a_rebalance_that_waits_for_a_dead_process_says_so(earlier, connected):
    changes = [*earlier, change("joined", 3, connected=connected)]
    status = first(stuck(), changes=changes, state="PreparingRebalance", awaited=("m",))
    assert ("member m, which has closed its connection" in status.evidence) is not connected
    assert status.remedy.startswith("If a process exits without closing") is not connected


def test_deleted_records_come_before_the_standstill_that_they_cause():
    overtaken = dataclasses.replace(stuck(), position=20)
    status = first(overtaken)
    assert (status.status, status.is_warning) == ("out-of-range", True)
    assert not first(dataclasses.replace(partition(), position=20)).is_warning


def test_a_large_batch_gets_its_own_remedy():
    large = NextRecord(10, NOW - 60 * MINUTE)._replace(batch_bytes=2_000_000)
    assert "max.partition.fetch.bytes" in first(stuck(next=large)).remedy
    assert "max.partition.fetch.bytes" not in first(stuck()).remedy


def test_a_good_status_mentions_a_member_without_a_partition():
    status = first(partition(end=10), members=(MEMBER, OTHER._replace(assignment=())))
    assert status.status == "caught-up" and "1 of 2 members have no partitions" in status.evidence


def test_a_group_that_has_caught_up_gets_no_advice():
    assert first(partition(end=10)) == ("caught-up", "No records are waiting.", "", False)


def test_a_reset_moves_only_the_partitions_in_trouble():
    def command(finding):
        assert "with --execute, the group" in finding.remedy
        (words,) = commands_in(finding.remedy)
        return " ".join(words)

    ahead = first(partition(end=9), partition(1), partition(2, end=9))
    assert command(ahead) == "group reset-offsets g t:0,2 --to-earliest"

    after_marker = partition(1, quiet=1, next=NextRecord(11, NOW - MINUTE))
    looping = first(partition(end=10), after_marker, changes=runs(0.9, 0.6, 0.3), members=())
    assert command(looping) == "group reset-offsets g t:1 --to-offset 12"


def test_an_empty_group_gets_the_remedy_that_fits():
    assert "reset-offsets" in first(partition(end=10), members=()).remedy
    assert "Start a consumer" in first(members=()).remedy
    assert first(changes=[change("left", 1, connected=True)], members=()).status == "dropped-out"


@pytest.mark.parametrize(("kind", "status"), [("consumer", "no-topics"), ("connect", "active")])
def test_members_without_topics(kind, status):
    group = GroupDescription("g", "Stable", kind, "", (GroupMember("m", None, "app", "h", (), ()),))
    (found,) = findings_of(GroupFacts(GroupReport(group, [], set()), {"t"}, NOW, PATIENCE_MS))
    assert (found.status, "pattern" in found.remedy) == (status, kind == "consumer")


def test_the_evidence_names_partition_time_and_client():
    text = first(partition(2, quiet=12, waited=12)).evidence
    assert "340 records are waiting. t-2 has not advanced for 12 min on client 'app'" in text


def test_a_misspelt_topic_counts_only_for_the_group_of_its_connection():
    lookups = [refusal("FindCoordinator", 0, "", name, f"h:{name}") for name in "12"]
    known = [refusal("Metadata", 3, "ordres")], [am.DescribeActivityResponse((), (), lookups)]
    assert "'ordres'" in absence_findings("1", *known)[0].evidence
    assert absence_findings("2", *known) == []


@pytest.mark.parametrize(
    ("name", "shown"), [("a b", "'a b'"), ("a` or `b", "ID"), ("--help", "ID"), ("a\n", "ID")]
)
def test_a_name_does_not_change_the_command_of_a_remedy(name, shown):
    assert first(held(2, name=name)).remedy.endswith(f"`duolog transaction abort {shown}`.")


LOST = [change("joined", 6, member="x"), change("left", 1, member="x", returned=True), *JOINED]
SNAPPY = NextRecord(10, NOW - 60 * MINUTE, codec=2, batch_bytes=2_000_000)


@pytest.mark.parametrize(
    ("words", "find"),
    [
        ("lost its membership", lambda: first(partition(quiet=6, committed=None), changes=LOST)),
        ("lost its membership", lambda: first(partition(quiet=1.5, waited=9), changes=LOST)),
        ("consumers are 9 min behind", lambda: first(partition(waited=9), changes=LOST)),
        (
            "stopped after 12 s without a commit",
            lambda: first(stuck(), changes=runs(1), members=()),
        ),
        ("with snappy", lambda: first(stuck(next=SNAPPY), changes=runs(9, 5), members=())),
        ("has 2,000,000 bytes", lambda: first(stuck(next=SNAPPY))),
        ("is committing other partitions", lambda: first(stuck(), partition(1))),
    ],
)
def test_the_first_line_has_the_observed_cause(words, find):
    assert words in find().evidence


def test_a_job_that_has_found_nothing_is_not_suspected():
    assert "without a commit" not in HEALTHY["job that found nothing"]().evidence
