"""Share sessions: the partitions from which each member fetches on this broker.

Each request of a session has the next epoch. The epoch 0 opens a session, and -1 closes it.

Source: KIP-932, Kafka `ShareSessionCache`.
"""

from typing import Final

from duolog_protocol.broker.share_messages import FINAL_EPOCH, FIRST_EPOCH
from duolog_protocol.error_codes import KafkaErrorCode
from duolog_protocol.errors import BrokerError

MAX_EPOCH: Final = 2**31 - 1
MAX_PARTITIONS: Final = 10_000
"""Maximum number of partitions in one session."""

PartitionId = tuple[str, int]
"""A topic id and a partition number."""


class Session:
    """The session of one member."""

    __slots__ = ("epoch", "group_id", "is_closed", "member_id", "partitions")

    def __init__(self, group_id: str, member_id: str) -> None:
        self.group_id = group_id
        self.member_id = member_id
        self.epoch = 1
        """Epoch of the next request."""
        self.partitions: dict[PartitionId, None] = {}
        self.is_closed = False

    def in_turn(self) -> list[PartitionId]:
        """Return the partitions in the order in which the next fetch tries them."""
        return list(self.partitions)

    def end_turn(self, key: PartitionId) -> None:
        """Move the partition that came first in a response to the back, so that none starves.

        Only deliveries change the order. A rotation that counted requests would always skip the
        same partitions for a client that alternates between fetching and acknowledging.
        """
        if key in self.partitions:  # another request may have removed it while the fetch waited
            del self.partitions[key]
            self.partitions[key] = None


class Sessions:
    """The sessions of one broker, by group id and member id."""

    def __init__(self, max_count: int) -> None:
        self.by_member: dict[tuple[str, str], Session] = {}
        self._max_count = max_count

    def open(self, group_id: str, member_id: str) -> Session:
        """Open a session for a member that has none. Raises BrokerError."""
        if len(self.by_member) >= self._max_count:
            raise BrokerError(
                f"this broker has reached its limit of {self._max_count} share sessions: close a "
                "share consumer, or raise group.share.max.share.sessions",
                KafkaErrorCode.SHARE_SESSION_LIMIT_REACHED,
            )
        session = self.by_member[group_id, member_id] = Session(group_id, member_id)
        return session

    def resume(self, group_id: str, member_id: str, epoch: int) -> Session:
        """Return the session for a request after the first one. Raises BrokerError."""
        session = self.by_member.get((group_id, member_id))
        if session is None and epoch != FIRST_EPOCH:
            raise BrokerError(
                f"member {member_id!r} has no share session: fetch with epoch 0",
                KafkaErrorCode.SHARE_SESSION_NOT_FOUND,
            )
        if session is None or epoch not in {session.epoch, FINAL_EPOCH}:
            raise BrokerError(
                f"epoch {epoch} is out of sequence for the share session: fetch with epoch 0",
                KafkaErrorCode.INVALID_SHARE_SESSION_EPOCH,
            )
        session.epoch = session.epoch % MAX_EPOCH + 1
        return session

    def close(self, session: Session) -> None:
        """Remove an open session."""
        session.is_closed = True
        del self.by_member[session.group_id, session.member_id]
