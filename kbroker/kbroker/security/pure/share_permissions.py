"""Checks the ACLs of the topics in the requests of share groups (KIP-932).

The ACLs of the group itself need no code here: the declaration of each API lists the required
permissions, and the module `permissions` checks them.

Source: Kafka `KafkaApis`.
"""

from collections.abc import Callable
from typing import Any, Final, NamedTuple

from duolog_protocol.broker import share_messages as share
from duolog_protocol.broker.acl_types import AclOperation as Op
from duolog_protocol.broker.acl_types import AclResourceType
from duolog_protocol.errors import InvalidRequestError

from .check import DENIED, Check

TOPIC: Final = AclResourceType.TOPIC
_CODE, _TEXT = DENIED[TOPIC]


class Restricted[Q: NamedTuple](NamedTuple):
    """A request of a share session, which also concerns topics that only earlier requests name."""

    request: Q
    may_read: Callable[[str], bool]


def unrestricted[Q: NamedTuple](message: Q | Restricted[Q]) -> Restricted[Q]:
    """Return a request with its restriction; without ACLs, it has none."""
    return message if isinstance(message, Restricted) else Restricted(message, lambda _topic: True)


def _has_group(check: Check[share.ShareFetchRequest | share.ShareAcknowledgeRequest]) -> None:
    if check.request.group_id is None:
        raise InvalidRequestError("the group id is null: specify the name of the share group")


def _session_topics[Q: NamedTuple](check: Check[Q | Restricted[Q]]) -> None:
    assert not isinstance(check.request, Restricted)
    check.request = Restricted(check.request, lambda x: check.rights.check(Op.READ, TOPIC, x))


def _subscription(check: Check[share.ShareGroupHeartbeatRequest]) -> None:
    for name in check.request.subscribed_topics or ():
        check.require(Op.DESCRIBE, TOPIC, name)


def _described_groups(check: Check[share.ShareGroupDescribeRequest]) -> None:
    def edit(group: share.DescribedShareGroup) -> share.DescribedShareGroup:
        names = {each.topic for member in group.members for each in member.assignment.topics}
        if not all(check.rights.has(Op.DESCRIBE, TOPIC, name) for name in names):
            text = "the group has topics that the client is not authorized to describe"
            return share.DescribedShareGroup(_CODE, text, group.group_id)
        kind, operations = AclResourceType.GROUP, group.authorized_operations
        return group._replace(
            authorized_operations=check.rights.among(operations, kind, group.group_id)
        )

    check.edit("groups", lambda groups: [edit(each) for each in groups])


def _described_offsets(check: Check[share.DescribeShareGroupOffsetsRequest]) -> None:
    """Report an error for hidden topics that the request names, and omit other hidden topics."""
    named = {(x.group_id, each.topic) for x in check.request.groups for each in x.topics or ()}

    def edit(group: share.GroupShareOffsets) -> share.GroupShareOffsets:
        topics = []
        for each in group.topics:
            if check.rights.has(Op.DESCRIBE, TOPIC, each.topic):
                topics.append(each)
            elif (group.group_id, each.topic) in named:
                denied = [share.ShareOffset(x[0], -1, 0, -1, _CODE, _TEXT) for x in each.partitions]
                topics.append(share.TopicShareOffsets(each.topic, "", tuple(denied)))
        return group._replace(topics=tuple(topics))

    check.edit("groups", lambda groups: [edit(each) for each in groups])


def _changed_topics(refuse: Callable[[Any], Any]) -> Callable[[Check[Any]], None]:
    def step[Change: (share.AlterShareGroupOffsetsRequest, share.DeleteShareGroupOffsetsRequest)](
        check: Check[Change],
    ) -> None:
        topics = check.request.topics
        allowed = {each.topic: check.rights.check(Op.READ, TOPIC, each.topic) for each in topics}
        denied = tuple([refuse(each) for each in topics if not allowed[each.topic]])
        check.request = check.request._replace(topics=tuple([x for x in topics if allowed[x[0]]]))
        check.edits.append(lambda x: x if x.error_code else x._replace(topics=x.topics + denied))

    return step


def _refuse_starts(topic: share.NewStarts) -> share.AlteredTopic:
    refused = [share.AlteredPartition(each.partition, _CODE, _TEXT) for each in topic.partitions]
    return share.AlteredTopic(topic.topic, "", tuple(refused))


SHARE_PERMISSIONS: Final[dict[int, tuple[Any, ...]]] = {
    api.key: (*[_has_group] * (step is _session_topics), *api.needs, step)
    for api, step in (
        (share.SHARE_GROUP_HEARTBEAT, _subscription),
        (share.SHARE_GROUP_DESCRIBE, _described_groups),
        (share.SHARE_FETCH, _session_topics),
        (share.SHARE_ACKNOWLEDGE, _session_topics),
        (share.DESCRIBE_SHARE_GROUP_OFFSETS, _described_offsets),
        (share.ALTER_SHARE_GROUP_OFFSETS, _changed_topics(_refuse_starts)),
        (
            share.DELETE_SHARE_GROUP_OFFSETS,
            _changed_topics(lambda each: share.ForgottenTopic(each.topic, "", _CODE, _TEXT)),
        ),
    )
}
