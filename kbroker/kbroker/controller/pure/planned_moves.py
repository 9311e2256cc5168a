"""The controller's side of a handover: holds back changes that replace a healthy leader. No I/O.

Every change of a partition's state passes through here, so one rule covers stops, elections and
reassignments. A change that is held back is simply dropped: the controller asks the leader to
prepare, and decides again in the round after the answer. It therefore never waits for a leader,
and a new controller has no state to recover. `replication.pure.handover` has the leader's side.
"""

from collections.abc import Container, Iterable
from typing import Final

from duolog_protocol.broker.handover_messages import Leadership, PrepareHandoverRequest

from ...metadata.metadata_image import MetadataImage
from .leader_election import Election, isr_with_current_epoch
from .planning import ElectionRules, StateChange, state_change

MAX_PARTITIONS: Final = 150
"""Maximum number of partitions in a request, which keeps each pause short."""


def needs_handover(image: MetadataImage, change: StateChange) -> bool:
    """Return whether a change replaces a leader that is able to finish its writes."""
    partition = image.topics[change.topic].partitions[change.partition]
    if change.leader_id == partition.leader_id:
        return False
    if partition.leader_id not in isr_with_current_epoch(partition, image.brokers):
        return False
    return not any(image.brokers[partition.leader_id].handicaps)


class PlannedMoves:
    """The handovers that the controller wants, and the leaders' answers."""

    def __init__(self) -> None:
        self._wanted: dict[int, dict[tuple[str, int], Leadership]] = {}
        """By leader: the partitions whose change was held back since the last requests."""
        self._begun: dict[int, dict[tuple[str, int], Leadership]] = {}
        """By leader: the handovers that it was asked for, the least recently asked first."""
        self._asked: set[int] = set()
        """The leaders whose answer no round has used yet."""
        self._answers: dict[int, Iterable[Leadership]] = {}
        self._ready: dict[tuple[str, int], Leadership] = {}
        """The offers of the leaders. They are valid for one round."""

    def begin_round(self) -> bool:
        """Take the new answers. Returns whether held-back changes must be decided again."""
        answers = self._answers
        self._answers = {}
        self._asked -= answers.keys()
        for offers in answers.values():
            for offer in offers:
                self._ready[offer.topic, offer.partition] = offer
        return bool(answers)

    def admit(
        self, image: MetadataImage, changes: Iterable[StateChange], defaults: ElectionRules
    ) -> list[StateChange]:
        """Return the changes to write now, and note the handovers that the others need."""
        admitted: list[StateChange] = []
        for change in changes:
            if not needs_handover(image, change):
                admitted.append(change)
                continue

            key = change.topic, change.partition
            partition = image.topics[change.topic].partitions[change.partition]
            current = Leadership(*key, partition.leader_epoch, partition.partition_epoch)
            if self._is_ready(current):
                self._begun.get(partition.leader_id, {}).pop(key, None)
                admitted.append(change)
                continue

            self._wanted.setdefault(partition.leader_id, {})[key] = current
            if shrinkage := _without_failed_followers(image, change, defaults):
                admitted.append(shrinkage)
        return admitted

    def take_requests(self, registered: Container[int]) -> dict[int, PrepareHandoverRequest]:
        """End the round, and return the request for each leader that needs one.

        The caller must pass each result to `on_answer`, also if the request fails.
        """
        requests: dict[int, PrepareHandoverRequest] = {}
        for leader_id in sorted((self._wanted.keys() | self._begun.keys()) - self._asked):
            request = self._next_request(leader_id)
            if leader_id in registered and (request.partitions or request.withdrawn):
                requests[leader_id] = request
            else:
                del self._begun[leader_id]

        self._asked |= requests.keys()
        self._wanted.clear()
        self._ready.clear()
        return requests

    def _next_request(self, leader_id: int) -> PrepareHandoverRequest:
        wanted = self._wanted.get(leader_id, {})
        begun = self._begun.setdefault(leader_id, {})
        withdrawn = [begun.pop(key) for key in list(begun) if key not in wanted]

        # Begun handovers may be paused, so they go first. But if a follower is stuck, they must
        # not keep the other partitions out.
        new_keys = [key for key in wanted if key not in begun]
        begun_keys = list(begun)
        half = MAX_PARTITIONS // 2
        keys = (begun_keys[:half] + new_keys + begun_keys[half:])[:MAX_PARTITIONS]
        for key in keys:
            begun.pop(key, None)
            begun[key] = wanted[key]

        return PrepareHandoverRequest(tuple(wanted[key] for key in keys), tuple(withdrawn))

    def on_answer(self, leader_id: int, ready: Iterable[Leadership]) -> None:
        """Record the partitions that may move in the next round."""
        assert leader_id in self._asked, (leader_id, self._asked)
        self._answers[leader_id] = ready

    def _is_ready(self, current: Leadership) -> bool:
        offer = self._ready.get((current.topic, current.partition))
        if offer is None or offer.leader_epoch != current.leader_epoch:
            return False
        # If the offer is newer than the image, the write fails and the controller reads the state.
        return offer.partition_epoch >= current.partition_epoch


def _without_failed_followers(
    image: MetadataImage, change: StateChange, defaults: ElectionRules
) -> StateChange | None:
    """Return the part of a held-back change that the handover itself would have to wait for."""
    topic = image.topics[change.topic]
    partition = topic.partitions[change.partition]
    running = isr_with_current_epoch(partition, image.brokers)
    isr = tuple(
        member for member in running if member in change.isr or image.brokers[member].can_store
    )
    if isr == partition.isr:
        return None

    election = Election(partition.leader_id, isr)
    rules = defaults.of(topic)
    return state_change(
        topic.name, change.partition, partition, election, image, change.controller_epoch, rules
    )
