"""Handles DescribeActivity, and records the group activity that it reports."""

from itertools import islice
from typing import NamedTuple

from duolog_protocol.broker.activity_messages import (
    DESCRIBE_ACTIVITY,
    MAX_ACTIVITY_GROUPS,
    DescribeActivityRequest,
    DescribeActivityResponse,
)
from duolog_protocol.error_codes import KafkaErrorCode
from duolog_protocol.errors import InvalidRequestError

from ..groups.group_coordinator import GroupCoordinator
from ..groups.pure.coordinator import PartitionCoordinator
from ..groups.pure.history import GroupHistory
from ..groups.pure.offset_memory import CommitSource
from ..network.refusals import RecentRequests
from ..network.requests import Handler, RequestContext, route


class ActivityApis:
    """Reports what this broker remembers."""

    def __init__(
        self, coordinator: GroupCoordinator, refusals: RecentRequests, lookups: RecentRequests
    ) -> None:
        self._coordinator, self._refusals, self._lookups = coordinator, refusals, lookups
        self.handlers: dict[int, Handler] = route(DESCRIBE_ACTIVITY, self.on_describe)

    def on_describe(
        self, context: RequestContext[DescribeActivityResponse], request: DescribeActivityRequest
    ) -> None:
        """Describe the named groups that this broker coordinates, or else the refusals."""
        if (count := len(request.groups)) > MAX_ACTIVITY_GROUPS:
            raise InvalidRequestError(
                f"the request lists {count} groups, but at most {MAX_ACTIVITY_GROUPS} are allowed"
            )

        if not count:
            refusals = self._refusals.entries()
            lookups = self._lookups.entries()
            groups = (x for each in self._coordinator.coordinators for x in each.groups.values())
            empty = (group for group in groups if group.is_empty)
            left = (group.activity() for group in empty if group.protocol.history.connected)
            shown = tuple(islice(left, MAX_ACTIVITY_GROUPS))
            context.answer(DescribeActivityResponse(shown, refusals, lookups))
            return

        activities = []
        histories = []
        for name in dict.fromkeys(request.groups):
            coordinator = self._coordinator.find(name)
            if not isinstance(coordinator, KafkaErrorCode) and name in coordinator.groups:
                activities.append(coordinator.groups[name].activity())
                if request.with_offset_histories:
                    histories.append(coordinator.groups[name].offset_history())
        context.answer(DescribeActivityResponse(tuple(activities), (), (), tuple(histories)))


def commit_source[R: NamedTuple](context: RequestContext[R], member_id: str) -> CommitSource:
    """Return the client of a commit, for the history of its group."""
    return CommitSource(context.client_id, context.peer, member_id)


class _LastMember:
    """The member that has last joined on a connection; an `Attachment`."""

    outlives_rules = True

    def __init__(self, history: GroupHistory, member_id: str) -> None:
        self.history, self.member_id = history, member_id
        history.connected.add(member_id)

    def close(self) -> None:
        """Record that the member no longer has this connection."""
        self.history.connected.discard(self.member_id)


def note_member[R: NamedTuple](
    context: RequestContext[R], coordinator: PartitionCoordinator, group_id: str, member_id: str
) -> None:
    """Record a join. If an earlier member has used this connection, its process has returned."""
    last, group = context.attachments.get(_LastMember), coordinator.groups.get(group_id)
    if group is not None:
        if isinstance(last, _LastMember):
            group.protocol.history.on_returned(last.member_id)
            last.close()
        context.attachments[_LastMember] = _LastMember(group.protocol.history, member_id)
