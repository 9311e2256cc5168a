"""The findings about the topics and logs that a group reads."""

from ..samples import GroupFinding
from .facts import GroupFacts, Partitions
from .wording import Findings, names_of, reset, some


def missing_topic(facts: GroupFacts) -> Findings:
    """A subscribed topic does not exist."""
    missing = sorted(facts.report.subscribed - {each.tp.topic for each in facts.read})
    if missing:
        evidence = f"The subscribed topic {some(map(repr, missing))} does not exist."
        remedy = "Correct the name in the consumer, or create the topic."
        yield GroupFinding("missing-topic", evidence, remedy, is_warning=not facts.read)


def unavailable(facts: GroupFacts) -> Findings:
    """The end of a partition cannot be read."""
    silent = [each for each in facts.read if each.end is None and each.tp.topic in facts.topics]
    if silent:
        evidence = f"No leader is responding for {names_of(silent)}."
        yield GroupFinding("unavailable", evidence, "See `duolog cluster health`.", is_warning=True)


def hidden_topic(facts: GroupFacts) -> Findings:
    """The group has partitions of a topic that this user cannot see."""
    hidden = [each for each in facts.read if each.end is None and each.tp.topic not in facts.topics]
    if hidden:
        evidence = f"The brokers returned no metadata for {names_of(hidden)}."
        yield GroupFinding(
            "unknown", evidence, "Log in as a user with DESCRIBE permission on these topics."
        )


def past_the_end(facts: GroupFacts) -> Findings:
    """A commit names an offset that the log has not reached."""
    known = [each for each in facts.read if each.end is not None]
    ahead = [each for each in known if (each.committed or 0) > (each.end or 0)]
    if ahead:
        evidence = f"The committed offset of {names_of(ahead)} is past the end of the log."
        yield GroupFinding("out-of-range", evidence, _restart(facts, ahead), is_warning=True)


def before_the_start(facts: GroupFacts) -> Findings:
    """Retention was faster than the group."""
    lagging = [each for each in facts.read if each.owner and each.lag]
    overtaken = [each for each in lagging if each.position != each.committed]
    if overtaken:
        evidence = f"Records in {names_of(overtaken)} were deleted before the group committed them."
        has_stopped = any(each in facts.stopped for each in overtaken)
        yield GroupFinding(
            "out-of-range", evidence, _restart(facts, overtaken), is_warning=has_stopped
        )


def _restart(facts: GroupFacts, partitions: Partitions) -> str:
    rewind = reset(facts, partitions, "--to-earliest", risk="the group may process some twice")
    return f"To read all remaining records, {rewind}"


def no_records(facts: GroupFacts) -> Findings:
    """A subscribed topic has always been empty."""
    known = {each.tp.topic for each in facts.read if each.end is not None}
    empty = sorted(known - {each.tp.topic for each in facts.read if each.end})
    if facts.is_consuming and empty:
        evidence = f"Topic {some(map(repr, empty))} has never had a record."
        remedy = "Check that the producer and the consumer use the same topic and cluster."
        yield GroupFinding("no-records", evidence, remedy)
