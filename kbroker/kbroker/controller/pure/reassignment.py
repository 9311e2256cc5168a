"""Plans the steps of a partition reassignment, which moves replicas to other brokers. No I/O.

A reassignment has these steps:

- It *begins* by adding the new replicas to the partition. The original replicas stay for now.
- It *completes* when all replicas of the requested assignment are in sync. The controller then
  removes the other replicas. If one of those was the leader, a remaining replica becomes the
  leader.
- If it is *cancelled* instead, the controller removes the replicas that it has added.

Each step is a single write of the partition's state znode, so a new controller can continue a
reassignment after any step.

Each step also raises the leader epoch. A broker can fetch, and join the ISR, only with the current
leader epoch, and therefore only once it knows the newest assignment. So it never deletes its log
because of an older assignment.

Source: KIP-455; Kafka `KafkaController.onPartitionReassignment`.
"""

from collections.abc import Iterable, Mapping

from duolog_protocol.error_codes import KafkaErrorCode

from ...metadata import znodes
from ...metadata.membership import member_ids, racks_of
from ...metadata.metadata_image import NO_LEADER, Assignment, MetadataImage
from ...metadata.topic_rules.replica_placement import place_replicas
from .leader_election import Election, fittest, isr_with_current_epoch
from .planning import NO_STATE, AdminRefusal, ElectionRules, StateChange, state_change


def requested_reassignment(
    image: MetadataImage,
    topic: str,
    number: int,
    target: tuple[int, ...] | None,
    controller_epoch: int,
    defaults: ElectionRules,
) -> StateChange | AdminRefusal | None:
    """Return the change that begins a reassignment, or cancels it if `target` is None.

    A new target replaces that of a reassignment in progress. Returns None if nothing changes.
    """
    partition = image.partition(topic, number)
    if partition is None or partition.partition_epoch == NO_STATE:
        return AdminRefusal(
            KafkaErrorCode.UNKNOWN_TOPIC_OR_PARTITION, "the partition does not exist"
        )

    # Cancelling is a reassignment back to the replicas from before the one in progress.
    invalid = KafkaErrorCode.INVALID_REPLICA_ASSIGNMENT
    original = partition.assignment.original
    if target is None:
        if not partition.assignment.is_in_progress:
            code = KafkaErrorCode.NO_REASSIGNMENT_IN_PROGRESS
            return AdminRefusal(code, "the partition has no reassignment in progress")
        target = original

    if not target or len(set(target)) < len(target):
        return AdminRefusal(
            invalid,
            f"the replica list {list(target[:20])} must contain at least one broker, without "
            "duplicates",
        )

    # Stopped brokers are still members. A broker that already has a replica may always keep it.
    members = member_ids(image)
    for broker_id in target:
        if broker_id not in members and broker_id not in partition.replicas:
            return AdminRefusal(
                invalid,
                f"broker {broker_id} is not a member of the cluster: choose from {sorted(members)}",
            )

    # The old replicas stay until the new ones are in sync.
    adding = tuple([broker_id for broker_id in target if broker_id not in original])
    removing = tuple([broker_id for broker_id in original if broker_id not in target])
    assignment = Assignment(target + removing, adding, removing)
    if assignment == partition.assignment:
        return None

    # Cancelling or replacing a reassignment drops replicas that it had added. `_step` builds the
    # state to write, and returns None if that would drop the last replicas in sync.
    return _step(image, topic, number, assignment, controller_epoch, defaults) or AdminRefusal(
        invalid,
        f"none of the replicas {list(assignment.replicas)} is in sync, so records would be lost: "
        "start their brokers and retry",
    )


def missing_replicas(
    image: MetadataImage, factors: Mapping[str, int], controller_epoch: int, defaults: ElectionRules
) -> list[StateChange]:
    """Return the changes that add replicas to topics that were created with too few brokers.

    `factors` has the wanted numbers by topic. Partitions that were ever reassigned are skipped.
    """
    changes: list[StateChange | AdminRefusal | None] = []
    for name, factor in factors.items():
        if name not in image.topics or factor > len(image.brokers):
            continue
        for number, partition in image.topics[name].partitions.items():
            if len(partition.replicas) < factor and not partition.was_reassigned:
                placed = place_replicas(racks_of(image), range(number, number + 1), factor, 0, 0)
                target = tuple(dict.fromkeys(partition.replicas + placed[number]))[:factor]
                changes.append(
                    requested_reassignment(image, name, number, target, controller_epoch, defaults)
                )
    return [change for change in changes if isinstance(change, StateChange)]


def completions(
    image: MetadataImage, controller_epoch: int, defaults: ElectionRules
) -> list[StateChange]:
    """Return the changes that complete the reassignments whose new replicas are all in sync."""
    changes: list[StateChange | None] = []
    for name, topic in image.topics.items():
        for number, partition in topic.partitions.items():
            if partition.adding_replicas or partition.removing_replicas:
                final = Assignment(partition.assignment.target)
                if {*final.replicas} <= {*isr_with_current_epoch(partition, image.brokers)}:
                    changes.append(_step(image, name, number, final, controller_epoch, defaults))
    return [change for change in changes if change is not None]


def _step(
    image: MetadataImage,
    topic: str,
    number: int,
    assignment: Assignment,
    controller_epoch: int,
    defaults: ElectionRules,
) -> StateChange | None:
    """Return the partition state that begins, completes or cancels a reassignment.

    Returns None if `assignment` would remove the last replicas in sync. The new ISR has the members
    that remain assigned, and that have not registered again since they joined it, because a restart
    may have lost records.
    """
    before = image.topics[topic].partitions[number]
    partition = before.with_assignment(assignment)
    current_isr = isr_with_current_epoch(partition, image.brokers)
    isr = tuple([replica for replica in assignment.replicas if replica in current_isr])

    # The leader stays if it can; otherwise the healthiest member takes over. Without a member, the
    # step is safe only if it keeps every replica that could be elected later: the old ISR and the
    # eligible leader replicas (KIP-966).
    if isr:
        stays = partition.leader_id in isr
        election = Election(partition.leader_id if stays else fittest(isr, image.brokers), isr)
    elif {*partition.isr, *dict(partition.eligible)} <= {*assignment.replicas}:
        election = Election(NO_LEADER, partition.isr)
    else:
        return None

    rules = defaults.of(image.topics[topic])
    change = state_change(topic, number, partition, election, image, controller_epoch, rules)

    # A new leader epoch keeps a broker from fetching until it knows this assignment, so it cannot
    # join the ISR and then delete its log because of an older one. The `released` brokers are
    # ordered to delete their logs.
    return change._replace(
        leader_epoch=max(change.leader_epoch, partition.leader_epoch + 1),
        released=tuple(
            [replica for replica in before.replicas if replica not in assignment.replicas]
        ),
    )


def changed_topics(image: MetadataImage, changes: Iterable[StateChange]) -> dict[str, bytes]:
    """Return the new data of the znodes of topics whose assignment the changes alter."""
    topics: dict[str, dict[int, Assignment]] = {}
    for change in changes:
        partitions = image.topics[change.topic].partitions
        if change.assignment and change.assignment != partitions[change.partition].assignment:
            if change.topic not in topics:
                topics[change.topic] = {
                    number: state.assignment for number, state in partitions.items()
                }
            topics[change.topic][change.partition] = change.assignment
    return {
        name: znodes.encode_assignments(image.topics[name].topic_id, assignments)
        for name, assignments in topics.items()
    }
