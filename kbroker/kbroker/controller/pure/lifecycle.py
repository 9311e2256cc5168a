"""The state machine of this broker's registration in ZooKeeper. No I/O.

The registration is in one of four stages. This table says what the broker does in each stage:

    stage          the broker
    FENCED         is not registered. It refuses records, and leads no replicated partition
    JOINING        is registered, and reads the metadata. It still refuses records
    SERVING        is registered, and leads or follows as the metadata says
    SESSION_LOST   has lost its ZooKeeper session, but still leads and follows; no ISR can change

In the next table, each row is a transition: the old stage, the event, the new stage, and the
effects. An effect is work that the caller must do.

    from           event              to             effects
    FENCED         Registered         JOINING
    JOINING        METADATA_APPLIED   SERVING        SERVE
    JOINING        SESSION_LOST       FENCED
    SERVING        SUSPENDED          SERVING        WATCH_PEERS, unless it does so already
    SERVING        METADATA_APPLIED   SERVING        END_WATCH, after SUSPENDED
    SERVING        SESSION_LOST       SESSION_LOST   KEEP_ROLES, WATCH_PEERS
    SESSION_LOST   ROUND_BEGUN        FENCED         FENCE
    all            Fenced             FENCED         FENCE, if it was SERVING or SESSION_LOST
    all            INTERRUPTED        the same, and sets `must_compare`
    all            COMPARING          the same, and clears `must_compare`

The events mean:

- `Registered`: the broker has created its registration znode.
- METADATA_APPLIED: the broker has read the cluster metadata and applied it.
- SUSPENDED: the connection to ZooKeeper has ended, but the session may still exist.
- SESSION_LOST: the broker's ZooKeeper session has ended.
- ROUND_BEGUN: the broker has a session again, and begins to read the metadata.
- `Fenced`: the registration is gone, or must be replaced.
- INTERRUPTED: ZooKeeper may have been restored from a backup, for example because the connection
  has changed. The flag `must_compare` then makes the broker check for such a restore before it
  trusts the metadata.
- COMPARING: that check has begun.

The effect SERVE makes the broker accept records, and FENCE makes it refuse them. KEEP_ROLES lets it
go on leading and following. WATCH_PEERS makes it ask the other brokers for their metadata, until
the next effect.

While ZooKeeper is unreachable, the function `outage_verdict` decides from the answers of the other
brokers whether this broker must stop leading.
"""

from collections.abc import Sequence
from enum import Enum, auto
from typing import Final

from duolog_protocol.tuples import NamedTuple

NO_EPOCH: Final = -1
_EXPIRED: Final = "the session with zkserver expired"


class BrokerStage(Enum):
    """The module describes the stages."""

    FENCED = auto()
    JOINING = auto()
    SERVING = auto()
    SESSION_LOST = auto()


class Registered(NamedTuple):
    """The broker has created its registration, after a comparison of the directory generations."""

    broker_epoch: int


class Fenced(NamedTuple):
    """The registration is gone, or must be replaced."""

    reason: str


class Signal(Enum):
    """Events without values."""

    ROUND_BEGUN = auto()
    """The broker has a session, and begins to read the metadata."""
    METADATA_APPLIED = auto()
    SUSPENDED = auto()
    SESSION_LOST = auto()
    INTERRUPTED = auto()
    """The connection has changed, or a comparison has failed: zkserver may have been restored."""
    COMPARING = auto()


Event = Registered | Fenced | Signal


class LifecycleEffect(Enum):
    """Work for the control plane."""

    SERVE = auto()
    KEEP_ROLES = auto()
    WATCH_PEERS = auto()
    """Ask the other brokers whether this one may keep its roles, until the next effect."""
    END_WATCH = auto()
    FENCE = auto()


class BrokerLifecycle(NamedTuple):
    """The state of one broker."""

    stage: BrokerStage = BrokerStage.FENCED
    broker_epoch: int = NO_EPOCH
    """czxid of the last registration, also after its end."""
    refusal: str | None = "the broker has not registered yet"
    """Reason to refuse records; None in SERVING and SESSION_LOST."""
    must_compare: bool = False
    """The broker must check that zkserver was not restored before it trusts the metadata."""
    was_suspended: bool = False
    """In SERVING: the broker has applied no metadata since its connection to zkserver ended."""

    @property
    def is_registered(self) -> bool:
        """Whether the broker has a registration, as far as it knows."""
        return self.stage is BrokerStage.JOINING or self.stage is BrokerStage.SERVING

    def step(self, event: Event) -> tuple[BrokerLifecycle, tuple[LifecycleEffect, ...]]:
        """Return the next state of this broker's registration, and the work for the caller.

        A broker is FENCED until it registers in zkserver, JOINING until it has applied the
        metadata, and then SERVING. While FENCED or JOINING it rejects records, with `refusal` as
        the reason. Events that don't apply to the current stage are ignored.
        """
        stage = self.stage
        if isinstance(event, Registered):
            assert stage is BrokerStage.FENCED, (self, event)
            return self._replace(stage=BrokerStage.JOINING, broker_epoch=event.broker_epoch), ()
        if isinstance(event, Fenced):
            return self._fenced(event.reason)

        # zkserver may have been restored from a backup while the connection was INTERRUPTED.
        # `must_compare` makes the broker check for that against its data directory before it trusts
        # the metadata. COMPARING says that this check has begun.
        if event is Signal.INTERRUPTED or event is Signal.COMPARING:
            return self._replace(must_compare=event is Signal.INTERRUPTED), ()

        if event is Signal.METADATA_APPLIED and stage is BrokerStage.JOINING:
            serving = self._replace(stage=BrokerStage.SERVING, refusal=None, was_suspended=False)
            return serving, (LifecycleEffect.SERVE,)

        # While it is disconnected from zkserver (SUSPENDED), a broker asks the other brokers
        # whether they have replaced it (WATCH_PEERS), until it has current metadata again.
        if stage is BrokerStage.SERVING:
            if event is Signal.SUSPENDED and not self.was_suspended:
                return self._replace(was_suspended=True), (LifecycleEffect.WATCH_PEERS,)
            # With `must_compare`, there was another interruption, so this metadata may be stale.
            if event is Signal.METADATA_APPLIED and self.was_suspended and not self.must_compare:
                return self._replace(was_suspended=False), (LifecycleEffect.END_WATCH,)

        # A serving broker keeps leading and following without a session, so that an outage of
        # zkserver stops no client. It is fenced once it has a new session (ROUND_BEGUN), and then
        # registers again. A joining broker has no roles to keep, so it is fenced at once.
        if event is Signal.SESSION_LOST and stage is BrokerStage.SERVING:
            effects = LifecycleEffect.KEEP_ROLES, LifecycleEffect.WATCH_PEERS
            return self._replace(stage=BrokerStage.SESSION_LOST), effects
        if (event, stage) in (
            (Signal.SESSION_LOST, BrokerStage.JOINING),
            (Signal.ROUND_BEGUN, BrokerStage.SESSION_LOST),
        ):
            return self._fenced(_EXPIRED)
        return self, ()

    def _fenced(self, reason: str) -> tuple[BrokerLifecycle, tuple[LifecycleEffect, ...]]:
        effects = (LifecycleEffect.FENCE,) if self.refusal is None else ()
        return self._replace(stage=BrokerStage.FENCED, refusal=reason), effects


UNREGISTERED: Final = BrokerLifecycle()


class Verdict(Enum):
    """What a broker without zkserver concludes from the metadata of the other brokers."""

    REPLACED = auto()
    """zkserver works, and has ended the registration."""
    MINORITY = auto()
    """This broker may be the one that is cut off."""
    ZKSERVER_IS_AWAY = auto()


def outage_verdict(answers: Sequence[bool | None], *, has_session: bool = False) -> Verdict:
    """`answers` has, for each other broker, whether it lists this one; None without an answer.

    While this broker may still have its session, most answers must omit it. A broker that has just
    registered omits each broker that has not answered it in zkserver.
    """
    if answers.count(False) > (answers.count(True) if has_session else 0):
        return Verdict.REPLACED

    # This broker counts itself, both as a member and as reachable.
    has_majority = 2 * (1 + len(answers) - answers.count(None)) > 1 + len(answers)
    return Verdict.ZKSERVER_IS_AWAY if has_majority else Verdict.MINORITY
