"""Handlers of ShareFetch and ShareAcknowledge, on the leaders of the partitions.

The response is sent only after the coordinator has durably stored the acknowledgements of the
request. A share session ends when its connection closes, and the records that it has acquired
become available again.

Source: Kafka `KafkaApis.handleShareFetchRequest`, `SharePartitionManager`.
"""

from collections.abc import Callable, Iterable
from functools import partial
from typing import NamedTuple

from duolog_protocol.broker import share_messages as share
from duolog_protocol.broker.share_messages import FINAL_EPOCH, FIRST_EPOCH, CurrentLeader
from duolog_protocol.error_codes import KafkaErrorCode
from duolog_protocol.errors import BrokerError, InvalidRequestError

from ..controller.cluster_control import ClusterControl
from ..groups.pure.shares.group import check_member
from ..network.addresses import Addresses
from ..network.requests import Handler, RequestContext, route
from ..replication.delayed import MAX_WAIT_MS
from ..replication.replica import Replica
from ..replication.replica_manager import ReplicaManager
from ..security.pure.check import DENIED
from ..security.pure.share_permissions import TOPIC, Restricted, unrestricted
from ..shares.pure.delivery import Delivery
from ..shares.pure.sessions import MAX_PARTITIONS, PartitionId, Session, Sessions
from ..shares.pure.window import check_batches
from ..shares.share_fetches import DelayedShareFetch, Problem, Resolve, Sources
from ..shares.share_partitions import MOVED
from .share_group_apis import require_share_groups

_Batches = dict[PartitionId, tuple[share.AcknowledgementBatch, ...]]


class _Results:
    """The parts of one response. `finish` is called once all of them are known."""

    def __init__(self, finish: Callable[[_Results], None]) -> None:
        self.acknowledged: dict[PartitionId, Problem] = {}
        self.deliveries: dict[PartitionId, Delivery] = {}
        self.problems: dict[PartitionId, Problem] = {}
        self.added: dict[PartitionId, None] = {}
        """New partitions of the session. Kafka lists them even if they have no records."""
        self.missing_count = 1
        self._finish = finish

    def on_stored(self, key: PartitionId, error_code: int) -> None:
        if error_code:
            text = (
                "the acknowledgements may not have been stored; the records may be delivered again"
            )
            self.acknowledged[key] = error_code, text
        self.on_part()

    def on_fetched(
        self, deliveries: dict[PartitionId, Delivery], problems: dict[PartitionId, Problem]
    ) -> None:
        self.deliveries, self.problems = deliveries, problems
        self.on_part()

    def on_part(self) -> None:
        self.missing_count -= 1
        if not self.missing_count:
            self._finish(self)


class _SessionLink:
    """Ends a session with the connection that has opened it."""

    outlives_rules = True

    def __init__(self, end: Callable[[], None]) -> None:
        self._end = end

    def close(self) -> None:
        self._end()


class ShareRecordApis:
    """Keeps the sessions, and passes their requests to the share partitions."""

    def __init__(
        self,
        replicas: ReplicaManager,
        control: ClusterControl,
        addresses: Addresses,
        sources: Sources,
        *,
        max_sessions: int,
        max_fetch_bytes: int,
        arm_timer: Callable[[], None],
    ) -> None:
        self.sessions = Sessions(max_sessions)
        self.partitions = sources.partitions
        self._detach: dict[Session, Callable[[], object]] = {}
        self._replicas = replicas
        self._control = control
        self._addresses = addresses
        self._sources = sources
        self._max_fetch_bytes = max_fetch_bytes
        self._arm_timer = arm_timer
        self.handlers: dict[int, Handler] = {
            **route(share.SHARE_FETCH, self.on_share_fetch),
            **route(share.SHARE_ACKNOWLEDGE, self.on_share_acknowledge),
        }

    def on_share_fetch(
        self,
        context: RequestContext[share.ShareFetchResponse],
        message: share.ShareFetchRequest | Restricted[share.ShareFetchRequest],
    ) -> None:
        """Acknowledge records, change the partitions of the session, and acquire records."""
        request, may_read = unrestricted(message)
        names, batches = self._checked(request)
        acknowledged = {key: each for key, each in batches.items() if each}
        if request.acquire_mode not in {share.BATCH_OPTIMIZED, share.RECORD_LIMIT}:
            raise InvalidRequestError(
                f"the acquire mode must be 0 or 1, not {request.acquire_mode}"
            )
        if request.is_renew and any(request[3:7]):
            raise InvalidRequestError(
                "a fetch that renews locks must set its wait time, byte limits and max_records to 0"
            )
        if request.session_epoch != FIRST_EPOCH:
            session = self.sessions.resume(*names, request.session_epoch)
        elif acknowledged:
            raise InvalidRequestError("the first request of a session cannot acknowledge records")
        else:
            session = self._open(context, *names)
        added = [x for x in batches if x not in session.partitions] if context.speaks_kafka else []
        self._change_partitions(
            session, batches, request.forgotten if request.session_epoch else ()
        )
        resolve = partial(self._resolve, may_read)
        results = _Results(partial(self._answer_fetch, context, session))
        self._acknowledge(session, acknowledged, resolve, results, may_renew=request.is_renew)
        if request.session_epoch == FINAL_EPOCH:
            self._end(session, releases=True)
        elif session.partitions and not request.is_renew:
            results.added = dict.fromkeys(x for x in added if x in session.partitions)
            results.missing_count += 1
            request = request._replace(max_bytes=min(request.max_bytes, self._max_fetch_bytes))
            fetch = DelayedShareFetch(request, session, resolve, self._sources, results.on_fetched)
            self._wait_for(context, fetch, request.max_wait_ms)
        results.on_part()

    def on_share_acknowledge(
        self,
        context: RequestContext[share.ShareAcknowledgeResponse],
        message: share.ShareAcknowledgeRequest | Restricted[share.ShareAcknowledgeRequest],
    ) -> None:
        """Acknowledge records. The final epoch also releases the other records of the member."""
        request, may_read = unrestricted(message)
        names, batches = self._checked(request)
        session = self.sessions.resume(*names, request.session_epoch)
        results = _Results(partial(self._answer_acknowledge, context, session))
        resolve = partial(self._resolve, may_read)
        self._acknowledge(session, batches, resolve, results, may_renew=request.is_renew)
        if request.session_epoch == FINAL_EPOCH:
            self._end(session, releases=True)
        results.on_part()

    # ---- sessions ------------------------------------------------------------------------------

    def _checked(
        self, request: share.ShareFetchRequest | share.ShareAcknowledgeRequest
    ) -> tuple[tuple[str, str], _Batches]:
        require_share_groups(self._control.image)
        names = request.group_id or "", request.member_id or ""
        check_member(*names)
        batches = {
            (topic.topic_id, each.partition): each.batches
            for topic in request.topics
            for each in topic.partitions
        }
        if len(batches) > MAX_PARTITIONS:
            raise InvalidRequestError(
                f"the request has {len(batches)} partitions, but at most {MAX_PARTITIONS} are "
                "allowed"
            )
        return names, batches

    def _open[R: NamedTuple](
        self, context: RequestContext[R], group_id: str, member_id: str
    ) -> Session:
        if (old := self.sessions.by_member.get((group_id, member_id))) is not None:
            self._end(old, releases=False)
        session = self.sessions.open(group_id, member_id)
        context.attachments[session] = _SessionLink(partial(self._end, session, releases=True))
        self._detach[session] = partial(context.attachments.pop, session, None)
        return session

    def _end(self, session: Session, *, releases: bool) -> None:
        self.sessions.close(session)
        self._detach.pop(session)()
        for shared in list(self.partitions.by_group.get(session.group_id, {}).values()):
            shared.remove(session.member_id, releases=releases)
        self.partitions.purgatory.on_changed(session)

    def _change_partitions(
        self,
        session: Session,
        added: Iterable[PartitionId],
        forgotten: Iterable[share.ForgottenPartitions],
    ) -> None:
        session.partitions.update(dict.fromkeys(added))
        for topic_id, numbers in forgotten:
            for key in [(topic_id, each) for each in numbers]:
                session.partitions.pop(key, None)
                if shared := self.partitions.by_group.get(session.group_id, {}).get(key):
                    shared.remove(session.member_id, releases=False)
        if len(session.partitions) > MAX_PARTITIONS:
            self._end(session, releases=True)
            raise InvalidRequestError(
                f"a share session can have at most {MAX_PARTITIONS} partitions"
            )

    def _resolve(self, may_read: Callable[[str], bool], key: PartitionId) -> Replica | Problem:
        topic_id, number = key
        name = self._control.topic_name(topic_id)
        if name is None:
            return KafkaErrorCode.UNKNOWN_TOPIC_ID, f"no topic has the id {topic_id[:30]!r}"
        if not may_read(name):
            return DENIED[TOPIC]
        replica = self._replicas.get((name, number))
        if replica is not None and replica.state.is_leader and replica.topic_id == topic_id:
            return (MOVED, "the broker is stopping") if self.partitions.is_stopped else replica
        if self._control.image.partition(name, number) is None:
            return KafkaErrorCode.UNKNOWN_TOPIC_OR_PARTITION, f"{name} has no partition {number}"
        return MOVED, f"this broker is not the leader of {name}-{number}"

    # ---- records -------------------------------------------------------------------------------

    def _acknowledge(
        self,
        session: Session,
        batches: _Batches,
        resolve: Resolve,
        results: _Results,
        *,
        may_renew: bool,
    ) -> None:
        for key, each in batches.items():
            replica = resolve(key)
            results.acknowledged[key] = (0, None) if isinstance(replica, Replica) else replica
            try:
                if results.acknowledged[key][0] != KafkaErrorCode.UNKNOWN_TOPIC_ID:
                    check_batches(each, may_renew=may_renew)
                if not isinstance(replica, Replica) or not each:
                    continue
                shared = self.partitions.find(session.group_id, replica)
                if shared is None or shared.window is None:
                    text = (
                        "there is nothing to acknowledge, because this broker has not delivered "
                        "any records from the partition to the group"
                    )
                    raise BrokerError(text, KafkaErrorCode.UNKNOWN_TOPIC_OR_PARTITION)
                if may_renew:  # acknowledgements of finished records are ignored
                    start = shared.window.start_offset
                    self._check_renewal(
                        session.group_id, [x for x in each if x.last_offset >= start]
                    )
                shared.window.limits = self.partitions.limits_of(session.group_id)
                shared.window.acknowledge(session.member_id, each, self.partitions.clock.now_ms())
            except BrokerError as error:
                results.acknowledged[key] = error.code, str(error)
                continue
            results.missing_count += 1
            shared.when_stored(partial(results.on_stored, key))
            shared.on_changed()

    def _check_renewal(self, group_id: str, batches: Iterable[share.AcknowledgementBatch]) -> None:
        name = "share.renew.acknowledge.enable"
        if self.partitions.text_of(group_id, name) == "false" and any(
            share.RENEW in each.types for each in batches
        ):
            text = f"the group has {name}=false, so its locks cannot be renewed"
            raise BrokerError(text, KafkaErrorCode.INVALID_RECORD_STATE)

    def _wait_for[R: NamedTuple](
        self, context: RequestContext[R], fetch: DelayedShareFetch, wait_ms: int
    ) -> None:
        purgatory = self.partitions.purgatory
        context.on_gone(fetch.cancel)
        if wait_ms <= 0 or purgatory.is_full:
            fetch.on_expired()
        elif not fetch.try_complete():
            deadline_ms = self.partitions.clock.now_ms() + min(wait_ms, MAX_WAIT_MS)
            purgatory.watch(fetch, fetch.keys(), deadline_ms)
            self._arm_timer()

    # ---- responses -----------------------------------------------------------------------------

    def _answer_fetch(
        self, context: RequestContext[share.ShareFetchResponse], session: Session, results: _Results
    ) -> None:
        topics: dict[str, list[share.FetchedPartition]] = {}
        endpoints: dict[int, share.LeaderEndpoint] = {}
        for key in {
            **results.acknowledged,
            **results.problems,
            **results.deliveries,
            **results.added,
        }:
            delivery = results.deliveries.get(key)
            code, text = (0, None) if delivery else results.problems.get(key, (0, None))
            acknowledged, detail = results.acknowledged.get(key, (0, None))
            leader = self._leader_of(context, key, MOVED in {code, acknowledged}, endpoints)
            found = share.FetchedPartition(
                key[1], int(code), text, int(acknowledged), detail, leader
            )
            if delivery:
                records = b"".join(delivery.pieces)
                found = found._replace(records=records, acquired=tuple(delivery.acquired))
            topics.setdefault(key[0], []).append(found)
        context.answer(
            share.ShareFetchResponse(
                error_code=0,
                error_message=None,
                lock_duration_ms=self.partitions.limits_of(session.group_id).lock_duration_ms,
                topics=tuple(
                    [share.FetchedTopic(name, tuple(each)) for name, each in topics.items()]
                ),
                endpoints=tuple(endpoints.values()),
            )
        )

    def _answer_acknowledge(
        self,
        context: RequestContext[share.ShareAcknowledgeResponse],
        session: Session,
        results: _Results,
    ) -> None:
        topics: dict[str, list[share.AcknowledgedPartition]] = {}
        endpoints: dict[int, share.LeaderEndpoint] = {}
        for key, (code, text) in results.acknowledged.items():
            leader = self._leader_of(context, key, code == MOVED, endpoints)
            found = share.AcknowledgedPartition(key[1], int(code), text, leader)
            topics.setdefault(key[0], []).append(found)
        context.answer(
            share.ShareAcknowledgeResponse(
                error_code=0,
                error_message=None,
                lock_duration_ms=self.partitions.limits_of(session.group_id).lock_duration_ms,
                topics=tuple(
                    [share.AcknowledgedTopic(name, tuple(x)) for name, x in topics.items()]
                ),
                endpoints=tuple(endpoints.values()),
            )
        )

    def _leader_of[R: NamedTuple](
        self,
        context: RequestContext[R],
        key: PartitionId,
        has_moved: bool,
        endpoints: dict[int, share.LeaderEndpoint],
    ) -> CurrentLeader:
        """Return the leader of a partition that has moved, and add its address (KIP-951)."""
        if not has_moved:
            return CurrentLeader()
        image = self._control.image
        state = image.partition(self._control.topic_name(key[0]) or "", key[1])
        broker = None if state is None else image.live_brokers.get(state.leader_id)
        if state is None or broker is None:
            return CurrentLeader(-1, -1)
        address = self._addresses.of(broker, context)
        endpoints[broker.broker_id] = share.LeaderEndpoint(broker.broker_id, *address, broker.rack)
        return CurrentLeader(state.leader_id, state.leader_epoch)
