"""The findings about requests that a broker has refused to a group's clients."""

from collections.abc import Iterable, Sequence
from typing import Final, NamedTuple

from duolog_protocol.broker.activity_messages import ClientRequests, DescribeActivityResponse
from duolog_protocol.error_codes import KafkaErrorCode as Code

from ..refusals import explained
from ..samples import GroupFinding
from .facts import GroupFacts
from .member_rules import RECENT_MS
from .presence import DEPARTURES
from .wording import SHOWN, Findings

_CURRENT_MS: Final = 60_000
_REPEATED_COUNT: Final = 3
_JOINS: Final = ("JoinGroup", "ConsumerGroupHeartbeat", "ShareGroupHeartbeat")
_DOUBT: Final = (
    " A client with this id and host looked up the group, but it may be a different client."
)


class _Refusal(NamedTuple):
    requests: ClientRequests
    is_warning: bool = False


def _findings(refusals: Iterable[_Refusal]) -> list[GroupFinding]:
    """Explain the newest refusal of each kind; a client can have asked several brokers."""
    by_kind: dict[tuple[int, str], GroupFinding] = {}
    for each, is_warning in sorted(refusals, key=lambda refusal: not refusal.is_warning):
        if each.age_ms < RECENT_MS and len(by_kind) < SHOWN:
            texts = explained(each)
            finding = GroupFinding("refused", texts["evidence"], texts["remedy"], is_warning)
            by_kind.setdefault((each.error_code, each.topic), finding)
    return list(by_kind.values())


def refused_members(facts: GroupFacts) -> Findings:
    """A broker refuses the members, or the producers of their topics."""
    if not facts.members:
        return
    clients = {(each.client_id, each.host) for each in facts.members}
    unread = {each.tp.topic for each in facts.report.partitions if each.waiting}
    former = {each.client_id for each in facts.changes if each.kind in DEPARTURES}
    refusals = []
    for each in facts.report.refusals:
        if each.error_code == Code.UNKNOWN_MEMBER_ID and each.client_id in former:
            continue  # aiokafka commits like an outsider after it has lost its membership
        is_own = each.group_id == facts.report.group.group_id
        is_fetch = each.api == "Fetch" and (each.client_id, each.host) in clients
        if is_own or (is_fetch and each.topic in unread):
            refusals.append(_Refusal(each, _hinders_work(each)))
        elif each.api == "Produce":
            refusals.append(_Refusal(each))
    yield from _findings(refusals)


def _hinders_work(requests: ClientRequests) -> bool:
    is_work = requests.api in ("Fetch", *_JOINS) or requests.api.endswith("OffsetCommit")
    return is_work and requests.request_count >= _REPEATED_COUNT and requests.age_ms < _CURRENT_MS


def refused_outsiders(facts: GroupFacts) -> Findings:
    """A broker refuses the clients that want to become members."""
    yield from facts.report.absence


def absence_findings(
    name: str, refusals: Sequence[ClientRequests], answers: Sequence[DescribeActivityResponse]
) -> list[GroupFinding]:
    """Return the refusals that can explain why a group has no members."""
    proven = []
    for each in refusals:
        if each.group_id == name and each.error_code != Code.UNKNOWN_MEMBER_ID:
            proven.append(_Refusal(each, each.api in _JOINS and each.age_ms < _CURRENT_MS))
    # librdkafka joins only once a topic exists. Many programs share its default client id, so only
    # a common connection proves that a lookup and a refusal come from one consumer.
    of_topics = [each for each in refusals if each.api == "Metadata"]
    if not of_topics:
        return _findings(proven)
    lookups = [lookup for answer in answers for lookup in answer.lookups if lookup.group_id]
    own_connections = {each.connection for each in lookups if each.group_id == name}
    for each in of_topics:
        if each.connection in own_connections:
            proven.append(_Refusal(each, each.age_ms < _CURRENT_MS))
    return _findings(proven) if proven else _suspected(name, of_topics, lookups)


def _suspected(
    name: str, refusals: Sequence[ClientRequests], lookups: Sequence[ClientRequests]
) -> list[GroupFinding]:
    """Return the refusals of clients that only share their id and host with one of the group."""
    clients = {(each.client_id, each.host) for each in lookups if each.group_id == name}
    of_other_groups = {each.connection for each in lookups}
    alike = [each for each in refusals if (each.client_id, each.host) in clients]
    findings = _findings(_Refusal(each) for each in alike if each.connection not in of_other_groups)
    return [each._replace(evidence=each.evidence + _DOUBT) for each in findings]
