"""Validates a leader's change of its ISR, and computes the partition's new state. No I/O.

Source: KIP-497 (AlterPartition), KIP-903 (broker epochs in the ISR).
"""

from collections.abc import Mapping

from duolog_protocol.error_codes import KafkaErrorCode
from duolog_protocol.errors import BrokerError, FencedLeaderEpochError
from duolog_protocol.types import TopicPartition

from ...metadata.metadata_image import BrokerInfo, PartitionImage
from .leader_election import eligible_after
from .planning import StateChange


def isr_change(
    key: TopicPartition,
    partition: PartitionImage,
    isr: tuple[int, ...],
    partition_epoch: int,
    leader: tuple[int, int],
    brokers: Mapping[int, BrokerInfo],
    min_isr: int = 1,
) -> StateChange:
    """Validate a leader's request to change the ISR, and return the partition state to write.

    `partition` is the newest known state, and `partition_epoch` is the version on which the request
    is based. `leader` has the requester's broker id and leader epoch.
    Raises BrokerError: FENCED_LEADER_EPOCH, INVALID_UPDATE_VERSION, INELIGIBLE_REPLICA.
    """
    name = f"{key.topic}-{key.partition}"
    if leader != (partition.leader_id, partition.leader_epoch):
        raise FencedLeaderEpochError(
            f"broker {leader[0]} is not the leader of {name} in leader epoch {leader[1]}: the "
            f"leader is broker {partition.leader_id}, in epoch {partition.leader_epoch}"
        )
    if partition_epoch != partition.partition_epoch:
        raise invalid_version(name, partition_epoch)

    assert leader[0] in isr, (leader, isr)
    assert set(isr) <= set(partition.replicas), (isr, partition.replicas)

    # Each member is stored with the broker epoch in which it joined (KIP-903). Members that stay
    # keep theirs, so that an election can tell who has restarted since and may have lost records.
    epochs = dict(zip(partition.isr, partition.isr_epochs, strict=False))
    for member in isr:
        if member in partition.isr:
            # A state from an earlier release has no broker epochs. A broker epoch is the zxid of
            # the registration, so one above the state's zxid shows that the member has registered
            # again since. It then gets -1, which matches no registration.
            if member not in epochs and member in brokers:
                registered_before_state = brokers[member].epoch <= partition.state_zxid
                epochs[member] = brokers[member].epoch if registered_before_state else -1
            continue

        if member not in brokers or brokers[member].is_stopping:
            raise BrokerError(
                f"broker {member} cannot join the ISR of {name}: it is not registered, or it is "
                "stopping",
                KafkaErrorCode.INELIGIBLE_REPLICA,
            )
        epochs[member] = brokers[member].epoch

    # The whole znode is rewritten, so the other fields are carried over. Replicas that leave an ISR
    # below `min_isr` remain eligible as leaders (KIP-966).
    return StateChange(
        topic=key.topic,
        partition=key.partition,
        leader_id=partition.leader_id,
        leader_epoch=partition.leader_epoch,
        isr=isr,
        expected_epoch=partition_epoch,
        controller_epoch=partition.controller_epoch,
        isr_epochs=tuple([epochs.get(member, -1) for member in isr]),
        eligible=eligible_after(partition, isr, min_isr),
        assignment=partition.assignment if partition.was_reassigned else None,
        unclean_epoch=partition.unclean_epoch,
        unproven_epoch=partition.unproven_epoch,
        lost_below=partition.lost_below,
    )


def invalid_version(name: str, partition_epoch: int) -> BrokerError:
    """Return the error for a change that is based on an old state."""
    return BrokerError(
        f"the state of {name} has changed since partition epoch {partition_epoch}: read it again",
        KafkaErrorCode.INVALID_UPDATE_VERSION,
    )
