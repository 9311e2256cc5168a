"""Finds out how far a broker is with opening its logs, for its own log and for health checks."""

from typing import TYPE_CHECKING

from duolog_protocol.tuples import NamedTuple
from duolog_runtime.logs import Logger

from ...controller.pure.lifecycle import BrokerStage

if TYPE_CHECKING:
    from .view import BrokerView


class RecoveryState(NamedTuple):
    """The progress of a broker that opens its logs."""

    open_count: int
    logs_count: int
    partition: str = ""
    """The log that is being read; empty if there is none."""
    stage: str = ""
    read_bytes: int = 0
    total_bytes: int = 0
    """See `ReadProgress`."""


def unopened_replicas(broker: BrokerView) -> set[tuple[str, int]]:
    """Return the partitions that are assigned to this broker and have no open log."""
    replicas = broker.replicas
    broker_id = replicas.broker_id
    return {
        (topic.name, number)
        for topic in replicas.image.topics.values()
        for number, partition in topic.partitions.items()
        if broker_id in partition.replicas and replicas.get((topic.name, number)) is None
    }


def recovery_state(broker: BrokerView) -> RecoveryState | None:
    """Return the progress; None if the broker has opened all logs that it can open."""
    replicas, recovering = broker.replicas, broker.logs.recovering
    if recovering is None and replicas.table.lifecycle.stage is not BrokerStage.JOINING:
        return None
    unopened = unopened_replicas(broker)
    topics = {topic for topic, _ in unopened}
    if recovering is None and all(map(replicas.roles.is_offline, topics)):
        return None
    state = RecoveryState(
        open_count=replicas.count + len(unopened & broker.logs.just_opened),
        logs_count=replicas.count + len(unopened),
    )
    if recovering is None:
        return state
    key, progress = recovering
    if not progress.total_bytes:
        return state
    return state._replace(
        partition=f"{key.topic}-{key.partition}",
        stage=progress.stage,
        read_bytes=progress.read_bytes,
        total_bytes=progress.total_bytes,
    )


def log_recovery(broker: BrokerView, log: Logger) -> None:
    """Log the progress, if the broker is opening its logs."""
    if (state := recovery_state(broker)) is not None:
        log.info("broker_recovering", **state._asdict())
