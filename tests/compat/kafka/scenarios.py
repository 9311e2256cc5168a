"""The scenarios that every client runs, in the order of the table.

Each program does exactly what the title of a scenario says, so that the clients can be compared.
"""

from typing import Final, NamedTuple


class Scenario(NamedTuple):
    """One row of the table."""

    name: str
    """Name in the programs' arguments and output."""
    title: str
    """What the program does; also the text in the table."""


SECTIONS: Final = {
    "Produce": (
        Scenario("produce-none", "Produce and consume 100 records, uncompressed"),
        Scenario("produce-gzip", "The same with gzip"),
        Scenario("produce-snappy", "The same with snappy"),
        Scenario("produce-lz4", "The same with lz4"),
        Scenario("produce-zstd", "The same with zstd"),
        Scenario("idempotent-producer", "Idempotent producer"),
        Scenario("headers", "Record headers, also empty and repeated ones"),
        Scenario("tombstones", "Records without a value or without a key"),
    ),
    "Consume": (
        Scenario("assign", "Consume assigned partitions"),
        Scenario("seek", "Seek to an offset, to the beginning and to the end"),
        Scenario("offsets-for-times", "Find offsets by timestamp"),
        Scenario("skipped-offsets", "Read a log with gaps at its start, middle and end"),
        Scenario("group-rebalance", "A second member joins a group and leaves it"),
        Scenario("cooperative-rebalance", "The same; members keep partitions (KIP-429)"),
        Scenario("static-membership", "A static member restarts without a rebalance"),
        Scenario("manual-commit", "Committed offsets survive a restart of the broker"),
        Scenario("auto-commit", "The same with automatic commits"),
    ),
    "Consumer protocol": (
        Scenario("consumer-rebalance", "A second member joins; only its partitions move (KIP-848)"),
        Scenario("consumer-migration", "The same in a classic group, which changes its kind twice"),
        Scenario("consumer-static", "A static member restarts and keeps its partitions"),
        Scenario("consumer-commit", "Committed offsets survive a restart of the broker"),
        Scenario("consumer-pattern", "A regular expression matches a topic that is created later"),
    ),
    "Transactions": (
        Scenario("transaction-abort", "Commit and abort; `read_committed` skips aborted records"),
        Scenario("transaction-restart", "An open transaction survives a restart of the broker"),
        Scenario("transaction-offsets", "Commit and abort the offsets of a group in a transaction"),
        Scenario("transaction-fencing", "A producer with the same id fences the previous one"),
        Scenario("transaction-timeout", "The broker aborts a transaction after its timeout"),
        Scenario("transaction-admin", "List and describe transactions and producers"),
        Scenario("transaction-epochs", "Version 2 (KIP-890): each transaction has its own epoch"),
        Scenario("transaction-recovery", "Version 2: a producer continues after a timeout"),
    ),
    "Share groups": (
        Scenario("share-members", "Two members take records from one partition (KIP-932)"),
        Scenario("share-outcomes", "Accept, release and reject survive a restart of the broker"),
        Scenario("share-delivery-limit", "A released record returns until its delivery limit"),
        Scenario("share-renew", "Renew a lock, then accept the record (KIP-1222)"),
        Scenario("share-read-committed", "A group with `read_committed` skips aborted records"),
    ),
    "Administer": (
        Scenario("create-topic", "Create a topic with partitions and settings"),
        Scenario("describe-topic", "List and describe topics"),
        Scenario("create-partitions", "Add partitions"),
        Scenario("delete-topic", "Delete a topic"),
        Scenario("describe-configs", "Describe the settings of topics and brokers"),
        Scenario("alter-configs", "Alter the settings of a topic"),
        Scenario("delete-records", "Delete records"),
        Scenario("list-groups", "List groups"),
        Scenario("describe-group", "Describe a group and its members"),
        Scenario("list-group-offsets", "List the offsets of a group"),
        Scenario("alter-group-offsets", "Alter the offsets of a group"),
        Scenario("delete-group-offsets", "Delete offsets of a group"),
        Scenario("delete-group", "Delete a group"),
        Scenario("describe-cluster", "Describe the cluster"),
        Scenario("elect-leaders", "Elect preferred leaders"),
        Scenario("describe-log-dirs", "Describe log directories"),
    ),
    "Security": (
        Scenario("security-tls", "Produce, and consume in a group, with TLS and ACLs"),
        Scenario("security-certificate", "The same with a client certificate"),
        Scenario("security-plain", "The same with SASL PLAIN"),
        Scenario("security-scram-sha-256", "The same with SCRAM-SHA-256"),
        Scenario("security-scram-sha-512", "The same with SCRAM-SHA-512"),
        Scenario("security-oauthbearer", "The same with OAUTHBEARER and a signed token"),
        Scenario("security-denied", "Produce without an ACL: `TOPIC_AUTHORIZATION_FAILED`"),
    ),
    "Errors that programs expect": (
        Scenario("unknown-topic", "Delete an unknown topic: `UNKNOWN_TOPIC_OR_PARTITION`"),
        Scenario("topic-exists", "Create a topic twice: `TOPIC_ALREADY_EXISTS`"),
        Scenario("invalid-config", "Create a topic with an invalid setting: `INVALID_CONFIG`"),
        Scenario("message-too-large", "Exceed `max.message.bytes`: `MESSAGE_TOO_LARGE`"),
        Scenario(
            "unknown-member",
            "Commit to a group with members without joining it: `UNKNOWN_MEMBER_ID`",
        ),
    ),
}
"""Scenarios by section of the table."""

NAMES: Final = tuple(each.name for section in SECTIONS.values() for each in section)
QUICK: Final = (
    "produce-gzip",
    "produce-zstd",
    "idempotent-producer",
    "headers",
    "tombstones",
    "seek",
    "offsets-for-times",
    "group-rebalance",
    "cooperative-rebalance",
    "manual-commit",
    "create-topic",
    "create-partitions",
    "alter-configs",
    "delete-records",
    "describe-group",
    "alter-group-offsets",
    "delete-group",
    "message-too-large",
    "unknown-member",
    "transaction-abort",
    "transaction-offsets",
)
"""A part that takes a few seconds for each client."""
