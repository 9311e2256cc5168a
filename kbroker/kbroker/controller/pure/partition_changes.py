"""Plan the requests CreatePartitions and ElectLeaders. No I/O.

Source: Kafka `ZkAdminManager.createPartitions`,
`KafkaController.processReplicaLeaderElection`.
"""

from collections.abc import Container
from enum import IntEnum

from duolog_protocol.broker.admin_messages import NewPartitions
from duolog_protocol.error_codes import KafkaErrorCode
from duolog_protocol.remedies import ManualPage

from ...metadata.membership import assignment_problem, member_ids, place_on_members
from ...metadata.metadata_image import NO_LEADER, MetadataImage, PartitionImage, TopicImage
from ...metadata.topic_rules.topic_names import INTERNAL_TOPICS, MAX_NEW_PARTITIONS
from .leader_election import Election, isr_with_current_epoch, next_election, unclean_election
from .planning import (
    DEFAULT_RULES,
    NO_STATE,
    AdminRefusal,
    ElectionRules,
    StateChange,
    replication_problem,
    state_change,
)


class ElectionType(IntEnum):
    """Which replica may be elected (Kafka's `ElectionType`)."""

    PREFERRED = 0
    UNCLEAN = 1


def gap_problem(topic: TopicImage) -> str | None:
    """Describe a gap in the partition numbers, which only an edit of the znode can cause."""
    count = len(topic.partitions)
    if max(topic.partitions, default=-1) < count:
        return None
    missing = min(set(range(count)) - topic.partitions.keys())
    guide = ManualPage("operate/recovery.md#missing-partition-numbers")
    return f"the znode of topic {topic.name} lacks partition {missing}: see {guide}"


def plan_partitions(
    request: NewPartitions,
    topic: TopicImage,
    image: MetadataImage,
    max_count: int = MAX_NEW_PARTITIONS,
) -> dict[int, tuple[int, ...]] | AdminRefusal:
    """Return the replicas of each partition that a CreatePartitions request adds."""
    # The partition count determines which partition holds a group or a transactional id.
    if topic.name in INTERNAL_TOPICS:
        text = (
            f"cannot add partitions to the internal topic {topic.name}: the coordinators rely on "
            "its partition count to find their records"
        )
        return AdminRefusal(KafkaErrorCode.INVALID_REQUEST, text)
    if gap := gap_problem(topic):
        return AdminRefusal(KafkaErrorCode.INVALID_REQUEST, gap)

    count = len(topic.partitions)
    added_count = request.partition_count - count
    max_count = min(max_count, count + MAX_NEW_PARTITIONS)
    if added_count <= 0 or request.partition_count > max_count:
        text = _count_problem(request, count, max_count)
        return AdminRefusal(KafkaErrorCode.INVALID_PARTITIONS, text)

    # As in Kafka, new partitions get the replication factor of partition 0 (after any reassignment
    # in progress). To continue the topic's round-robin, placement counts from that partition's
    # first broker, or from the next one if it is down.
    first_replicas = topic.partitions[0].assignment.target
    numbers = range(count, request.partition_count)
    if request.assignments is None:
        problem = replication_problem(len(first_replicas), image)
        if problem is not None:
            return problem
        brokers = sorted(image.brokers)
        start = next(
            (index for index, broker_id in enumerate(brokers) if broker_id >= first_replicas[0]), 0
        )
        return place_on_members(image, numbers, len(first_replicas), start, start)

    replicas = [assignment.replicas for assignment in request.assignments]
    reason = _assignment_problem(replicas, added_count, len(first_replicas), image)
    if reason is not None:
        return AdminRefusal(KafkaErrorCode.INVALID_REPLICA_ASSIGNMENT, reason)
    return dict(zip(numbers, replicas, strict=True))


def _assignment_problem(
    replicas: list[tuple[int, ...]], added: int, factor: int, image: MetadataImage
) -> str | None:
    """Return why the replicas given for `added` new partitions are invalid, or None."""
    # The cluster's members include stopped brokers, which may be given replicas too.
    unknown = sorted({broker for brokers in replicas for broker in brokers} - member_ids(image))
    if unknown:
        return f"Unknown broker(s) in replica assignment: {', '.join(map(str, unknown))}."
    if len(replicas) != added:
        return (
            f"Increasing the number of partitions by {added} but {len(replicas)} assignments "
            "provided."
        )

    for brokers in replicas:
        if len(set(brokers)) != len(brokers):
            return f"Duplicate brokers not allowed in replica assignment: {brokers}"
        if len(brokers) != factor:
            return (
                f"Inconsistent replication factor between partitions: partition 0 has {factor} "
                f"replicas, a new one has {len(brokers)}"
            )

        # At least one of the replicas must be on a running broker.
        if problem := assignment_problem(brokers, image):
            return f"A new partition {problem}"
    return None


def with_partitions(topic: TopicImage, added: dict[int, tuple[int, ...]]) -> TopicImage:
    """Return the topic with new partitions, which have no leader and no state znode yet."""
    new = {
        number: PartitionImage(replicas, NO_LEADER, -1, (), NO_STATE, 0, 0)
        for number, replicas in added.items()
    }
    return topic._replace(partitions={**topic.partitions, **new})


def requested_election(
    image: MetadataImage,
    topic: str,
    number: int,
    election_type: int,
    controller_epoch: int,
    defaults: ElectionRules = DEFAULT_RULES,
) -> StateChange | AdminRefusal:
    """Return the state change for an ElectLeaders request, or the reason to refuse it."""
    partition = image.partition(topic, number)
    if partition is None:
        code = KafkaErrorCode.UNKNOWN_TOPIC_OR_PARTITION
        return AdminRefusal(code, "The partition does not exist.")

    # Each branch runs its election, and prepares the error in case that finds no leader.
    rules = defaults.of(image.topics[topic])
    if election_type == ElectionType.PREFERRED:
        preferred = partition.replicas[0]
        is_needed = partition.leader_id != preferred

        # The preferred replica must not have restarted since it joined the ISR. It must also have
        # shown that it is alive, and have no disk or network problem (`handicaps`).
        current_isr = isr_with_current_epoch(partition, image.brokers)
        broker = image.brokers[preferred] if preferred in current_isr else None
        can_lead = broker is not None and not (
            broker.is_stopping or broker.is_silent or any(broker.handicaps)
        )
        election = Election(preferred if can_lead else NO_LEADER, current_isr)
        code = KafkaErrorCode.PREFERRED_LEADER_NOT_AVAILABLE
        text = f"the preferred leader, broker {preferred}, is not available or not in sync"
    else:
        # The request permits an unclean election, but a clean one is tried first because it loses
        # no records. `brokers_for` adds what each broker has reported about this partition's log.
        is_needed = partition.leader_id not in image.brokers
        brokers = image.brokers_for(topic, number)
        election = next_election(
            partition, brokers, loses_unsynced=rules.loses_unsynced, min_isr=rules.min_isr
        )
        if election.leader_id == NO_LEADER:
            election = unclean_election(partition, brokers)
        code = KafkaErrorCode.ELIGIBLE_LEADERS_NOT_AVAILABLE
        text = "no replica of the partition is available"

        # If a replica is running, the election is waiting for it to report its log end.
        if brokers.keys() & partition.replicas:
            text = (
                "no leader can be elected, because no replica has reported the state of its log "
                "yet: see `duolog cluster health`, and try again"
            )

    if not is_needed:
        return AdminRefusal(KafkaErrorCode.ELECTION_NOT_NEEDED, "Leader election not needed.")

    # NO_STATE marks a new partition, whose first leader the controller has yet to elect.
    if election.leader_id == NO_LEADER or partition.partition_epoch == NO_STATE:
        return AdminRefusal(code, text)
    return state_change(topic, number, partition, election, image, controller_epoch, rules)


def preferred_elections(
    image: MetadataImage,
    controller_epoch: int,
    defaults: ElectionRules,
    excluded: Container[int] = (),
) -> list[StateChange]:
    """Return the changes that give partitions back to their preferred leaders, where possible.

    The brokers in `excluded` get none back.
    """
    changes = []
    for topic in image.topics.values():
        for number, partition in topic.partitions.items():
            preferred_id = partition.replicas[0]
            if partition.leader_id == preferred_id or preferred_id in excluded:
                continue
            if partition.assignment.is_in_progress:
                continue

            outcome = requested_election(
                image, topic.name, number, ElectionType.PREFERRED, controller_epoch, defaults
            )
            if isinstance(outcome, StateChange):
                changes.append(outcome)
    return changes


def has_outdated_leadership(image: MetadataImage, broker_id: int) -> bool:
    """Return whether an earlier registration of a broker is still the leader of a partition."""
    return any(
        broker_id not in isr_with_current_epoch(partition, image.brokers)
        for topic in image.topics.values()
        for partition in topic.partitions.values()
        if partition.leader_id == broker_id
    )


def must_hand_over(image: MetadataImage, broker_id: int) -> bool:
    """Return whether a stopping broker is in an ISR with a broker that does not stop."""
    others = {
        other_id
        for other_id, broker in image.brokers.items()
        if other_id != broker_id and not broker.is_stopping
    }
    return any(
        broker_id in partition.isr and not others.isdisjoint(partition.isr)
        for topic in image.topics.values()
        for partition in topic.partitions.values()
    )


def _count_problem(request: NewPartitions, count: int, max_count: int) -> str:
    """Explain a refused partition count. Programs look for Kafka's words in the first two texts."""
    wanted = request.partition_count
    if wanted == count:
        return f"Topic already has {count} partition(s)."
    current = f"The topic {request.topic} currently has {count} partition(s)"
    if wanted < count:
        return f"{current}; {wanted} would not be an increase."
    return f"{current}: the new number must be at most {max_count}, not {wanted}."
