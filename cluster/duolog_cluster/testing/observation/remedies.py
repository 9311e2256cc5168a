"""The kinds of client mistakes that test brokers detect, each with advice on how to correct it.

The advice names the settings of the client library that the tested program uses.
"""

from typing import Final, NamedTuple

from ..faults.exchange import Connection

DAMAGE: Final = frozenset({"duplicates", "reordered", "lost_records", "reused_sequence"})
"""Notes of what has happened to the stored records, or would have on Apache Kafka."""
_NOTES: Final = DAMAGE | {"weak_acks", "unanswered", "skipped", "commit_backwards"}
_CLIENTS: Final = (
    ("rdkafka", "enable.idempotence=true", "acks=all"),
    ("confluent", "enable.idempotence=true", "acks=all"),
    ("aiokafka", "enable_idempotence=True", 'acks="all"'),
    ("kafka-python", "enable_idempotence=True", 'acks="all"'),
    ("duolog", "enable_idempotence=True", 'acks="all"'),
    ("kafkajs", "idempotent: true, maxInFlightRequests: 1", "acks: -1"),
    ("sarama", "Producer.Idempotent = true", "Producer.RequiredAcks = sarama.WaitForAll"),
    ("kafka-go", "", "RequiredAcks: kafka.RequireAll"),
    ("kgo", "no kgo.DisableIdempotentWrite()", "kgo.RequiredAcks(kgo.AllISRAcks())"),
    ("java", "enable.idempotence=true", "acks=all"),
    ("", "enable.idempotence, enable_idempotence or idempotent, by client", "acks=all, or -1"),
)
"""A part of the library's name or default client id, and its settings of idempotence and acks."""


class Finding(NamedTuple):
    """A mistake of the program, or a note."""

    kind: str
    """A word such as `duplicates` or `open_transaction`; docs/reference/chaos.md lists all."""
    text: str
    """What the brokers have seen."""
    remedy: str
    """What to change in the program."""

    @property
    def is_note(self) -> bool:
        """Whether a correct program can get this finding."""
        return self.kind in _NOTES

    def __str__(self) -> str:
        if self.is_note:
            return f"note: {self.text}\n  if that matters: {self.remedy}"
        return f"{self.text}\n  remedy: {self.remedy}"


def _settings(connection: Connection) -> tuple[str, str, str]:
    name = f"{connection.software} {connection.client_id}".lower()
    return next(each for each in _CLIENTS if each[0] in name)


def idempotence(connection: Connection) -> str:
    """Return the advice to make a client's producer idempotent."""
    if setting := _settings(connection)[1]:
        return f"enable idempotence in the producer ({setting})"
    return "this client has no idempotence: give each record an id, and let consumers check it"


def all_acks(connection: Connection) -> str:
    """Return the advice to let a client's producer wait for the replicas."""
    return f"let the producer wait for all replicas ({_settings(connection)[2]})"
