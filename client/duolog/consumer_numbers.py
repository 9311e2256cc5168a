"""The fields of `ConsumerMetrics` that are items of its tuple."""

from typing import NamedTuple

from duolog_protocol.types import TopicPartition


class ConsumerNumbers(NamedTuple):
    """Programs may unpack these six, so further numbers are attributes of the subclass."""

    lag: dict[TopicPartition, int]
    """Number of offsets from the first unfinished record to the end, for each assigned partition
    whose end is known."""
    records_handled: int
    """Total number of records whose handler has returned."""
    records_retried: int
    """Total number of repetitions after a failure. A batch counts with all its records."""
    records_dead: int
    """Total number of dead letters."""
    records_pending: int
    """Number of records that `run` has taken and not finished."""
    rebalances: int
    """Total number of completed rebalances, including the first assignment."""
