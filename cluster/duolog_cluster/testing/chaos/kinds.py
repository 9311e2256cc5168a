"""The table of the kinds of faults that chaos mode injects, and the parser of a user's selection.

The module imports no server code, so it loads quickly.
"""

from collections.abc import Iterable
from typing import Final, NamedTuple

from duolog_protocol.errors import ConfigError


class Kind(NamedTuple):
    """One kind of fault."""

    words: str
    """Description of the fault in a report."""
    consequence: str
    """The effect that a program must survive."""
    is_default: bool = True


KINDS: Final = {
    "lost-response": Kind(
        "lost the response", "the request took effect, so a retry applies it twice or is refused"
    ),
    "lost-connection": Kind(
        "closed the connection", "the request had no effect, and the client or program must retry"
    ),
    "slow": Kind(
        "was slow", "short timeouts expire, and a poll can be empty although records exist"
    ),
    "stall": Kind(
        "stalled for 6 s, then closed the connection",
        "records with a shorter timeout fail, and records without a flush are lost",
    ),
    "reorder": Kind(
        "refused the batch, and accepted later ones",
        "without idempotence, the retry is stored behind later records",
    ),
    "leader-move": Kind("moved the leader", "the request fails with a retriable error"),
    "restart": Kind("restarted the broker", "connections close, and leaders and coordinators move"),
    "split": Kind("returned only a part of the records", "one poll does not return all records"),
    "rebalance": Kind(
        "began a rebalance while the member held records",
        "the partitions are revoked, and are read again from the committed offsets",
    ),
    "eviction": Kind(
        "completed a rebalance without the member",
        "its commit fails, and its uncommitted records are delivered again",
    ),
    "handover": Kind(
        "began a rebalance that lends the partitions to another member",
        "when a partition returns, the member's cached state is stale",
    ),
    "second-member": Kind(
        "let a second member join the group for a while",
        "the member loses some of its partitions, or all, and gets them back later",
    ),
    "unknown-topic": Kind(
        "left the new topic out of the metadata for a moment",
        "a broker learns of a new topic only after its creation has been acknowledged",
    ),
    "deleted-key": Kind(
        "stored a tombstone for the key first", "a value in a compacted topic can be null"
    ),
    "gap": Kind(
        "put a transaction marker behind each batch",
        "offsets have gaps, also between the last record and the end offset",
    ),
    "aborted": Kind(
        "stored an aborted copy first", "only a read_committed consumer skips aborted records"
    ),
    "crash-after-fetch": Kind(
        "killed the worker after the fetch", "the next process repeats the unfinished work"
    ),
    "crash-before-commit": Kind(
        "killed the worker before its commit", "the next process repeats the finished work"
    ),
    "crash-after-commit": Kind(
        "killed the worker after its commit", "committed records are not delivered again"
    ),
    "crash-after-write": Kind(
        "killed the worker after the write", "the next process can repeat the write"
    ),
    "disconnect": Kind(
        "disconnected the session", "the session and its ephemeral znodes outlive the connection"
    ),
    "session-expiry": Kind(
        "expired the session", "its ephemeral znodes, locks and watches are gone"
    ),
    "zk-leader": Kind("restarted the leader of the ensemble", "all sessions are disconnected"),
    "tombstone": Kind("stored a tombstone for the key first", "a value can be null", False),
    "null-key": Kind("stored a copy without a key first", "a key can be null", False),
    "empty-value": Kind("stored a copy with an empty value first", "a value can be empty", False),
    "odd-headers": Kind(
        "stored a copy with further headers first",
        "a header can be repeated, and its value can be null or any bytes",
        False,
    ),
    "duplicate": Kind("stored a copy first", "a record can be at two offsets", False),
    "aborted-input": Kind(
        "stored an aborted copy first",
        "only a read_committed consumer skips aborted records",
        False,
    ),
    "outage": Kind(
        "closed all connections for 5 s", "a client with few retries reports errors, or ends", False
    ),
    "rejection": Kind("rejected the batch permanently", "the program gets a delivery error", False),
    "unreplicated": Kind(
        "acknowledged the batch, and lost it with its leader",
        "acks=1 does not wait for the replicas",
        False,
    ),
    "transaction-timeout": Kind(
        "let the transaction time out",
        "the transaction is aborted, and most clients need a new producer",
        False,
    ),
    "lost-read": Kind(
        "closed the connection", "the read fails, although the znode may exist", False
    ),
}


def chosen_kinds(given: str | Iterable[str] | None) -> frozenset[str]:
    """Return the kinds of a list such as `+tombstone,-stall`. Raises ConfigError.

    Names without a sign replace the default kinds.
    """
    words = given.replace(",", " ").split() if isinstance(given, str) else list(given or ())
    found: set[str] = set()
    if all(each.startswith(("+", "-")) for each in words):
        found = {name for name, each in KINDS.items() if each.is_default}
    for word in words:
        name = word.lstrip("+-").lower().replace("_", "-")
        if name == "crash":
            named = {each for each in KINDS if each.startswith("crash-")}
        elif name in KINDS:
            named = {name}
        else:
            raise ConfigError("chaos kind", word, f"must be crash or one of {', '.join(KINDS)}")
        found = found - named if word.startswith("-") else found | named
    return frozenset(found)
