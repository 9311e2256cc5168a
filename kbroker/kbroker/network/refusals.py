"""Remembers the requests of producers and consumers that the broker has recently refused.

Many clients retry or give up in silence, so the tools show these entries. Clients choose the names
in them; both the number of entries and the length of each name are therefore limited.
"""

from collections.abc import Callable
from itertools import islice
from typing import Any, Final, NamedTuple

from duolog_protocol.addresses import split_address
from duolog_protocol.broker.activity_messages import ClientRequests
from duolog_protocol.error_codes import KafkaErrorCode as Code

from .requests import RequestContext

MAX_ENTRIES: Final = 512
MAX_CLIENT_ENTRIES: Final = 64
"""Maximum for one client id on one host, so that one faulty program does not hide the others."""
MAX_AGE_MS: Final = 3_600_000
_MAX_CHARS: Final = 255
_MAX_PER_RESPONSE: Final = 16
_APIS: Final = frozenset(
    {"Produce", "Metadata", "JoinGroup", "SyncGroup", "Heartbeat", "OffsetCommit", "Fetch"}
    | {"TxnOffsetCommit", "ConsumerGroupHeartbeat", "ShareGroupHeartbeat", "InitProducerId"}
)
_IGNORED: Final = frozenset(
    {Code.NONE, Code.NOT_LEADER_OR_FOLLOWER, Code.LEADER_NOT_AVAILABLE, Code.NOT_COORDINATOR}
    | {Code.COORDINATOR_LOAD_IN_PROGRESS, Code.COORDINATOR_NOT_AVAILABLE, Code.MEMBER_ID_REQUIRED}
    | {Code.REBALANCE_IN_PROGRESS, Code.ILLEGAL_GENERATION, Code.UNKNOWN_MEMBER_ID}
    | {Code.STALE_MEMBER_EPOCH, Code.FENCED_MEMBER_EPOCH, Code.CONCURRENT_TRANSACTIONS}
    | {Code.FETCH_SESSION_ID_NOT_FOUND, Code.INVALID_FETCH_SESSION_EPOCH, Code.REQUEST_TIMED_OUT}
    | {each for each in Code if each.name.endswith("_AUTHORIZATION_FAILED")}
)
"""Normal steps of rebalances and failovers, and the denials, which the authorizer adds itself."""
_Subject = tuple[str, int, str, str]
"""API, error code, topic and group."""


class _Seen(NamedTuple):
    """The requests of one client with one subject."""

    message: str
    connection: str
    request_count: int
    first_ms: int
    last_ms: int


class RecentRequests:
    """Counts requests by client and subject, and forgets those of the longest silent client."""

    def __init__(self, now_s: Callable[[], float]) -> None:
        self._now_s = now_s
        self._clients: dict[tuple[str, str], dict[_Subject, _Seen]] = {}
        self._count = 0

    def add[R: NamedTuple](
        self,
        context: RequestContext[R],
        api: str,
        code: int,
        *,
        topic: str = "",
        group_id: str = "",
        message: str = "",
    ) -> None:
        """Record one request."""
        now_ms, peer = int(self._now_s() * 1000), context.peer
        client = context.client_id[:_MAX_CHARS], split_address(peer).host
        own = self._clients[client] = self._clients.pop(client, {})
        subject = api, int(code), topic[:_MAX_CHARS], group_id[:_MAX_CHARS]
        old = own.pop(subject, None)
        count, first_ms = 0, now_ms
        if old is not None and now_ms - old.last_ms < MAX_AGE_MS:
            count, first_ms = old.request_count, old.first_ms
        own[subject] = _Seen(message[:_MAX_CHARS], peer, count + 1, first_ms, now_ms)
        self._count += old is None
        if len(own) <= MAX_CLIENT_ENTRIES:
            if self._count <= MAX_ENTRIES:
                return
            client, own = next(iter(self._clients.items()))
        del own[next(iter(own))]
        self._count -= 1
        if not own:
            del self._clients[client]

    def add_error[R: NamedTuple](
        self,
        context: RequestContext[R],
        api: str,
        request: Any,
        code: int,
        text: str,
        topic: str = "",
    ) -> None:
        """Record an error, unless it belongs to the normal work of a client."""
        if api not in _APIS:
            return
        is_outsider = api == "OffsetCommit" and request.generation_id < 0
        is_refused_outsider = is_outsider and code == Code.UNKNOWN_MEMBER_ID
        if code not in _IGNORED or is_refused_outsider:
            group_id = getattr(request, "group_id", "") or ""
            self.add(context, api, code, topic=topic, group_id=group_id, message=text)

    def add_response[R: NamedTuple](
        self, context: RequestContext[R], api: str, request: Any, response: Any
    ) -> None:
        """Record the errors of a response, once for each topic."""
        if api not in _APIS:
            return
        if api == "Metadata" and not (context.speaks_kafka or request.allow_auto_topic_creation):
            return  # duolog's tools ask in this way whether a topic exists
        if api == "Metadata" and not response.brokers:
            return  # this broker is starting
        if api == "Metadata":
            failed = {each[1]: each for each in response.topics if each.error_code}
        else:
            partitions = getattr(response, "partitions", ())
            failed = {each[0]: each for each in partitions if each.error_code}
        if getattr(response, "error_code", 0):
            failed = {"": response}
        for topic, each in islice(failed.items(), _MAX_PER_RESPONSE):
            text = getattr(each, "error_message", "") or ""
            self.add_error(context, api, request, each.error_code, text, topic or "")

    def entries(self) -> tuple[ClientRequests, ...]:
        """Return the entries of the last hour."""
        now_ms = int(self._now_s() * 1000)
        entries = []
        for (client_id, host), own in self._clients.items():
            for (api, code, topic, group_id), seen in own.items():
                if now_ms - seen.last_ms >= MAX_AGE_MS:
                    continue
                entry = ClientRequests(
                    api=api,
                    error_code=code,
                    client_id=client_id,
                    host=host,
                    topic=topic,
                    group_id=group_id,
                    message=seen.message,
                    connection=seen.connection,
                    request_count=seen.request_count,
                    first_age_ms=now_ms - seen.first_ms,
                    age_ms=now_ms - seen.last_ms,
                )
                entries.append(entry)
        return tuple(entries)
