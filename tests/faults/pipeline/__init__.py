"""A pipeline that consumes, transforms and produces in transactions, while processes are killed.

There is one program for each client: `PROGRAM BOOTSTRAP_SERVERS TRANSACTIONAL_ID`. All programs are
members of one group. For the input `N`, a program writes `N*N TRANSACTIONAL_ID` to the partition of
the output with the same number. It commits its offsets in the same transaction. After an abort it
reads the records again. `Transform.java` repeats the constants below.
"""

from typing import Final

INPUT: Final = "input"
OUTPUT: Final = "output"
GROUP: Final = "pipeline"
SESSION_TIMEOUT_MS: Final = 2000
HEARTBEAT_INTERVAL_MS: Final = 200
TRANSACTION_TIMEOUT_MS: Final = 8000
ABORT_EVERY: Final = 7
"""A program aborts one of so many transactions on purpose, beginning with its first one."""
WORK_SECONDS: Final = 0.03
"""Pause before and after the offsets are sent, so that most kills interrupt a transaction."""
FENCED_STATUS: Final = 3
"""Exit status of a program whose transaction has timed out."""
STUCK_STATUS: Final = 4
"""Exit status after the fault of librdkafka that `confluent.py` describes."""


def transform(value: bytes, transactional_id: str) -> bytes:
    """Return the output for an input."""
    return f"{int(value) ** 2} {transactional_id}".encode()
