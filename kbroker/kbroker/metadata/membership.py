"""Decides which brokers are members of the cluster, and where new replicas may go. No I/O.

A broker becomes a member when the controller sees its registration. It remains a member after it
has stopped, until an operator unregisters it, or a new generated id replaces its own.
A stopped member gets new replicas only if the registered brokers do not suffice. It is then neither
the preferred leader nor in the ISR.

Source: KIP-631 (fenced brokers); Kafka `StripedReplicaPlacer`.
"""

from collections.abc import Iterable, Mapping, Sequence
from typing import Final

from duolog_protocol.tuples import NamedTuple

from .listeners import NamedListener
from .metadata_image import MetadataImage
from .topic_rules.replica_placement import place_replicas

RESERVED_BROKER_MAX_ID: Final = 1000
"""Generated broker ids are above this one."""
MAX_STOPPED_MEMBERS: Final = 500
"""Brokers with generated ids can leave a member behind at each start. The oldest ones go first."""


class ClusterMember(NamedTuple):
    """The rack and the addresses from the last registration of a broker."""

    broker_id: int
    host: str
    port: int
    rack: str | None = None
    listeners: tuple[NamedListener, ...] = ()


class MemberList(NamedTuple):
    """The stored list of members."""

    controller_epoch: int
    """Epoch of the last controller that has maintained the list."""
    brokers: Mapping[int, ClusterMember]
    """By broker id, in the order in which the brokers have joined."""

    @property
    def racks(self) -> dict[int, str | None]:
        """The rack of each member."""
        return {broker_id: member.rack for broker_id, member in self.brokers.items()}

    def without(self, broker_ids: Iterable[int]) -> MemberList:
        """Return the list without some brokers."""
        removed = set(broker_ids)
        brokers = {
            broker_id: member
            for broker_id, member in self.brokers.items()
            if broker_id not in removed
        }
        return self._replace(brokers=brokers)


NO_MEMBERS: Final = MemberList(-1, {})


def updated_members(stored: MemberList, image: MetadataImage, controller_epoch: int) -> MemberList:
    """Return the list that the controller of this epoch must store."""
    stopped = [broker_id for broker_id in stored.brokers if broker_id not in image.brokers]
    removed = stopped[:-MAX_STOPPED_MEMBERS]
    was_neglected = stored.controller_epoch < controller_epoch - 1
    if stopped and was_neglected:
        # The last controller may have been of an earlier release, where a drain removed a broker.
        removed += set(stopped) - _brokers_with_replicas(image)

    # A broker with a generated id gets a new one if it starts on an empty directory. Its old id
    # never returns, and must get no more replicas.
    addresses = {
        (broker.host, broker.port)
        for broker_id, broker in image.brokers.items()
        if broker_id > RESERVED_BROKER_MAX_ID
    }
    for broker_id in stopped:
        member = stored.brokers[broker_id]
        if broker_id > RESERVED_BROKER_MAX_ID and (member.host, member.port) in addresses:
            removed.append(broker_id)

    members = dict(stored.without(removed).brokers)
    for broker_id, broker in image.live_brokers.items():
        if not broker.is_stopping:
            members[broker_id] = ClusterMember(
                broker_id, broker.host, broker.port, broker.rack, broker.listeners
            )
    return MemberList(controller_epoch, members)


def _brokers_with_replicas(image: MetadataImage) -> set[int]:
    broker_ids: set[int] = set()
    for topic in image.topics.values():
        for partition in topic.partitions.values():
            broker_ids.update(partition.replicas)
    return broker_ids


def racks_of(image: MetadataImage) -> dict[int, str | None]:
    """Return the rack of each registered broker."""
    return {broker_id: broker.rack for broker_id, broker in image.brokers.items()}


def member_ids(image: MetadataImage) -> set[int]:
    """Return the ids of the brokers that may get replicas."""
    return {*image.brokers, *image.members}


def assignment_problem(replicas: Sequence[int], image: MetadataImage) -> str | None:
    """Return why a new partition cannot have these replicas, or None if it can."""
    members = member_ids(image)
    if unknown := [broker_id for broker_id in replicas if broker_id not in members]:
        return (
            f"is assigned to unknown brokers {unknown}: start them, or choose from "
            f"{sorted(members)}"
        )
    if image.brokers.keys().isdisjoint(replicas):
        return (
            f"is assigned only to stopped brokers {list(replicas)}: start one, or include a "
            "running broker"
        )
    return None


def place_on_members(
    image: MetadataImage, partitions: range, factor: int, start_index: int, shift: int
) -> dict[int, tuple[int, ...]]:
    """Call `place_replicas` for the registered brokers, and add stopped members where needed."""
    racks = racks_of(image)
    if factor <= len(racks):
        return place_replicas(racks, partitions, factor, start_index, shift)

    # The stopped members take turns, so that they get equal shares.
    stopped = sorted(image.members.keys() - racks.keys())
    missing_count = factor - len(racks)
    assert missing_count <= len(stopped), (factor, racks, stopped)
    choices = []
    for start in range(len(stopped)):
        candidates = {
            broker_id: image.members[broker_id] for broker_id in stopped[start:] + stopped[:start]
        }
        choices.append(_new_racks_first(candidates, set(racks.values()))[:missing_count])

    placed = place_replicas(racks, partitions, len(racks), start_index, shift)
    for number, replicas in placed.items():
        placed[number] = replicas + choices[(number + start_index) % len(choices)]
    return placed


def _new_racks_first(racks: Mapping[int, str | None], used: set[str | None]) -> tuple[int, ...]:
    first = []
    rest = []
    for broker_id, rack in racks.items():
        if rack in used:
            rest.append(broker_id)
        else:
            first.append(broker_id)
            used = used | {rack}
    return (*first, *rest)
