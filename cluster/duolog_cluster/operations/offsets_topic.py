"""Shows the records of `__consumer_offsets` as JSON, with the decoders of the broker."""

import base64
import contextlib
import json
from collections.abc import Callable
from enum import Enum
from typing import Any, Final

from duolog import Error
from duolog_protocol.broker.classic_subscriptions import decode_assignment, decode_subscription
from kbroker.coordinator.pure.record_fields import UnreadableRecordError
from kbroker.groups.pure import offsets_topic_records as classic
from kbroker.groups.pure.consumers import records as consumers
from kbroker.groups.pure.shares import records as shares

_KINDS: Final[dict[int, tuple[str, Callable[[bytes], Any]]]] = {
    consumers.Key.GROUP_EPOCH: ("group epoch", lambda v: {"epoch": consumers.decode_epoch(v)[0]}),
    consumers.Key.PROFILE: ("member", consumers.decode_profile),
    consumers.Key.ASSIGNMENT_EPOCH: (
        "assignment epoch",
        lambda v: {"epoch": consumers.decode_epoch(v)[0]},
    ),
    consumers.Key.TARGET: ("target assignment", consumers.decode_target),
    consumers.Key.PROGRESS: ("current assignment", consumers.decode_progress),
    consumers.Key.REGEX: ("pattern", consumers.decode_matches),
    shares.GROUP_KEY: ("share group", lambda v: {"epoch": shares.reader_of(v).i32()}),
    shares.MEMBER_KEY: ("share member", lambda v: shares.decode_subscriber(shares.reader_of(v))),
    shares.TOPIC_KEY: ("share topic", lambda v: {"topic": shares.reader_of(v).string()}),
    shares.PARTITION_KEY: ("share partition", lambda v: shares.decode_state(shares.reader_of(v))),
}
"""By the version of a key: the type of the record, and the decoder of its value."""


def texts_of(key: bytes | None, value: bytes | None) -> tuple[str | None, str | None]:
    """Return the JSON of a key and of its value; None for a part that is null or unreadable."""
    key_text = value_text = None
    with contextlib.suppress(UnreadableRecordError):
        found = classic.decode_key(key or b"")
        decode: Callable[[bytes], Any]
        match found:
            case classic.OffsetKey():
                kind, decode = "offset", classic.decode_offset_value
            case classic.GroupKey():
                kind, decode = "group", _group
            case classic.KindKey(version) if version in _KINDS:
                kind, decode = _KINDS[version]
            case _:
                return None, None
        fields = {n: v for n, v in found._asdict().items() if n != "version" and v is not None}
        key_text = json.dumps({"type": kind, **fields}, ensure_ascii=False)
        if value is not None:
            value_text = json.dumps(_plain(decode(value)), ensure_ascii=False)
    return key_text, value_text


def _group(value: bytes) -> Any:
    group = classic.decode_group_value(value)
    members = [each._asdict() for each in group.members]
    for member in members if group.protocol_type == "consumer" else ():
        with contextlib.suppress(Error):  # the broker stores these bytes without reading them
            member["subscription"] = decode_subscription(member["subscription"])
            member["assignment"] = decode_assignment(member["assignment"])
    return group._asdict() | {"members": members}


def _plain(value: Any) -> Any:
    """Convert to the types of JSON. Bytes are in base64, as Kafka's tools print topic ids."""
    if hasattr(value, "_asdict"):
        value = value._asdict()
    match value:
        case Enum():
            return value.name
        case bytes():
            return base64.urlsafe_b64encode(value).decode().rstrip("=")
        case dict() if value and all(isinstance(each, str) for each in value):
            return {name: _plain(each) for name, each in value.items()}
        case dict() | frozenset():  # a dictionary by partitions has their epochs
            return _plain(sorted(value))
        case list() | tuple():
            return list(map(_plain, value))
    return value
