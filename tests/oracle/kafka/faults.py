"""Known faults of release 0.2.0. Finding them shows that the programs can find such faults."""

import re

from .comparison import Verdict

PROGRAMS = 67
TARGET = 8
FAULTS = {
    "an expired marker stops consumers": r"Read outcome: Kafka answered.*after compaction",
    "a malformed batch is stored": r"Produce .*kbroker 0 \((record cut|count too high|not compr)",
    "linked LZ4 blocks are stored": r"Produce .*kbroker 0 \(linked lz4",
    "an understated timestamp hides a record": r"ListOffsets timestamp \(understated",
    "a large first request is refused": r"Produce .*kbroker connection closed \(large first",
    "a large compressed record is refused": r"Produce error_code: Kafka 0.*\(large compressed",
    "CreateTopics stops at its timeout": r"Metadata error_code: Kafka 0.*\(CreateTopics",
    "DeleteTopics stops at its timeout": r"Metadata error_code: Kafka 3.*\(DeleteTopics",
    "DescribeConfigs changes the order": r"DescribeConfigs order of results",
    "DescribeAcls is not answered": r"DescribeAcls .*kbroker connection closed",
    "min.insync.replicas above the replicas": r"Produce error_code: Kafka 0, kbroker 19",
}
"""The kinds of differences that show each fault."""


def report(total: Verdict) -> bool:
    """Print the evidence for each fault, and return whether there is enough."""
    count = 0
    for fault, pattern in FAULTS.items():
        kind = next((each for each in total.unlisted if re.match(pattern, each)), None)
        evidence = f"program {total.unlisted[kind][0].number}: {kind}" if kind else "not found"
        print(f"{fault:42}{evidence}")
        count += kind is not None
    print(f"{count} known faults found by {PROGRAMS} programs (target {TARGET})")
    return count >= TARGET
