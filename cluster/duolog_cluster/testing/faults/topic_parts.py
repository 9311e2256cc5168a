"""Finds the topics that a request names, and injects an error for only one of them.

The broker serves the other topics of the request as usual.
"""

from collections.abc import Callable
from typing import Any, Final, NamedTuple

from duolog_protocol.broker import admin_messages as admin
from duolog_protocol.broker import broker_messages as kb
from duolog_protocol.broker import group_messages as group
from duolog_protocol.broker import transaction_messages as txn
from kbroker.security.pure.check import Check, name_of

REASON: Final = "this error was injected by a test"
_NAME_LISTS: Final = {"topics", "names", "subscribed_topics", "subscribed_topic_names"}
_LISTS: Final = {
    **dict.fromkeys(
        [
            kb.PRODUCE.key,
            kb.FETCH.key,
            kb.LIST_OFFSETS.key,
            group.OFFSET_COMMIT.key,
            group.OFFSET_DELETE.key,
            txn.TXN_OFFSET_COMMIT.key,
            txn.DESCRIBE_PRODUCERS.key,
            admin.DELETE_RECORDS.key,
            admin.OFFSET_FOR_LEADER_EPOCH.key,
        ],
        ("partitions", "partitions"),
    ),
    kb.CREATE_TOPICS.key: ("topics", "topics"),
    kb.DELETE_TOPICS.key: ("names", "topics"),
    kb.DESCRIBE_CONFIGS.key: ("topics", "results"),
    admin.CREATE_PARTITIONS.key: ("topics", "topics"),
    admin.DESCRIBE_RESOURCES.key: ("resources", "resources"),
    admin.ALTER_CONFIGS.key: ("resources", "resources"),
}
"""API -> the list of the request and that of the response, which have an element for each part."""


def topics_of(message: Any, topic_name: Callable[[str], str | None]) -> list[str]:
    """Return the topics that a request names. `topic_name` converts an id."""
    found: dict[str | None, None] = {}

    def visit(value: Any, field: str) -> None:
        if isinstance(value, str):
            if field in _NAME_LISTS or field in ("topic", "topic_name"):
                found[value] = None
            elif field == "topic_id":
                found[topic_name(value)] = None
        elif names := getattr(value, "_fields", None):
            if names[0] == "topic" or (field == "topics" and names[0] == "name"):
                found[value[0]] = None
            elif field == "resources":
                found[_topic_of(value)] = None
            else:
                for name, each in zip(names, value, strict=True):
                    visit(each, name)
        elif isinstance(value, tuple | list):
            for each in value:
                visit(each, field)

    visit(message, "")
    return [each for each in found if each]


def _topic_of(element: Any) -> str | None:
    if hasattr(element, "resource_type"):
        return str(element.name) if element.resource_type == admin.ResourceType.TOPIC else None
    return name_of(element)


def refuse_topic[Q: NamedTuple](check: Check[Q], topic: str, code: int) -> bool:
    """Give one topic of a request an error. Returns false if the API can only fail as a whole."""
    if check.key in _LISTS:
        field, results = _LISTS[check.key]
        check.remove(field, lambda x: (code, REASON) if _topic_of(x) == topic else None, results)
        if check.key == kb.FETCH.key:  # a fetch session would omit the topic from now on
            check.request = check.request._replace(session_id=0, session_epoch=-1, max_wait_ms=0)
    elif check.key == kb.METADATA.key:
        check.edits.append(lambda response: _without_topic(response, topic, code))
    elif check.key == group.OFFSET_FETCH.key:

        def edit(found: group.OffsetFetchGroupResponse) -> Any:
            offsets = [
                x._replace(offset=group.UNKNOWN_OFFSET, error_code=code) if x.topic == topic else x
                for x in found.partitions
            ]
            return found._replace(partitions=tuple(offsets))

        check.edit("groups", lambda groups: [edit(each) for each in groups])
    else:
        return False
    return True


def _without_topic(response: kb.MetadataResponse, topic: str, code: int) -> kb.MetadataResponse:
    topics = response.topics
    return response._replace(
        topics=[x._replace(error_code=code) if x.name == topic else x for x in topics],
        partitions=[x for x in response.partitions if topics[x.topic_index].name != topic],
    )
