"""Accepted differences between Apache ZooKeeper 3.9 and zkserver, with their reasons.

Every other difference fails the test. `NOT_GENERATED` lists what the programs never do, because the
servers could not be compared afterwards.
"""

import re
from collections.abc import Callable
from typing import Any, Final, NamedTuple

from tests.jute_support import WRITES, Acl, Event, Reply

from .normal import NormalStat
from .programs import Step, can_exist, has_null

Said = list[tuple[str | None, Any]]


class Situation(NamedTuple):
    """The position of a difference between the two servers."""

    program: list[Step]
    step: Step | None
    """The request whose reply differs; None between programs."""
    their_rest: Said
    """All further frames of Apache ZooKeeper. The first one differs from that of `our_rest`."""
    our_rest: Said

    @property
    def name(self) -> str | None:
        """Operation that Apache ZooKeeper's frame answers; None for an event or the end."""
        return self.their_rest[0][0] if self.their_rest else None

    @property
    def theirs(self) -> Any:
        """Next frame of Apache ZooKeeper; None if there is none."""
        return self.their_rest[0][1] if self.their_rest else None

    @property
    def ours(self) -> Any:
        """Next frame of zkserver; None if there is none."""
        return self.our_rest[0][1] if self.our_rest else None

    def codes(self) -> tuple[int | None, int | None]:
        """Return both error codes if the frames are replies that are otherwise equal."""
        theirs, ours = self.theirs, self.ours
        if not isinstance(theirs, Reply) or not isinstance(ours, Reply):
            return None, None
        same = theirs._replace(error=0, values=()) == ours._replace(error=0, values=())
        return (theirs.error, ours.error) if same else (None, None)


class KnownDifference(NamedTuple):
    """One accepted difference."""

    name: str
    reason: str
    explains: Callable[[Situation], tuple[int, int] | None]
    """Return the numbers of explained frames of Apache ZooKeeper and of zkserver, or None."""
    skipped: Callable[[Situation], int] | None = None
    """Return the normalized zxid that only Apache ZooKeeper used for this request."""


def _event_zxid(at: Situation) -> tuple[int, int] | None:
    theirs, ours = at.theirs, at.ours
    if not isinstance(theirs, Event) or not isinstance(ours, Event) or theirs.zxid != -1:
        return None
    return (1, 1) if ours._replace(zxid=-1) == theirs else None


def _event_order(at: Situation) -> tuple[int, int] | None:
    if not isinstance(at.ours, Event) or not isinstance(at.theirs, Event):
        return None
    group = []
    for _, frame in at.our_rest:
        if not isinstance(frame, Event) or frame.zxid != at.ours.zxid:
            break
        group.append(frame)
    theirs = [frame for _, frame in at.their_rest[: len(group)]]
    same = sorted(map(str, theirs)) == sorted(map(str, group))
    return (len(group), len(group)) if same and len(group) > 1 else None


def _system_nodes(at: Situation) -> tuple[int, int] | None:
    if at.name not in {"get_acl", "get_data", "exists", "get_children2", "multi_read"}:
        return None
    if at.codes()[0] is None:
        return None
    same = _of_system(at.theirs.values) == _of_system(at.ours.values)
    return (1, 1) if same else None


def _of_system(value: Any) -> Any:
    """Remove the parts of a value that differ for zkserver's system nodes."""
    if isinstance(value, NormalStat) and value.czxid == 0 and value.owner == "none":
        return value._replace(aversion=max(0, value.aversion))
    if value in ((Acl(1, "world", "anyone"),), (Acl(31, "world", "anyone"),)):
        return "an ACL"
    return tuple(map(_of_system, value)) if type(value) is tuple else value


def _malformed_write(at: Situation) -> tuple[int, int] | None:
    theirs, ours = at.theirs, at.ours
    if not isinstance(theirs, Reply) or not isinstance(ours, Reply) or at.name not in WRITES:
        return None
    if theirs.zxid != ours.zxid + 1:
        return None
    same = theirs._replace(zxid=ours.zxid, error=ours.error, values=()) == ours
    return (1, 1) if same and ours.error == -5 and theirs.error in {-5, -8} else None


def _malformed_multi(at: Situation) -> tuple[int, int] | None:
    if at.name != "multi" or at.codes() != (-5, -5):
        return None
    return (1, 1) if at.theirs.values == ((),) and at.ours.values == () else None


def _malformed_multi_read(at: Situation) -> tuple[int, int] | None:
    if at.name != "multi_read" or at.codes() != (-5, -5):
        return None
    return (1, 1) if at.ours.values == () else None


def _check_watches(at: Situation) -> tuple[int, int] | None:
    return (1, 1) if at.name == "check_watches" and at.codes() in {(0, -121), (-5, -121)} else None


def _unknown_watch_types(at: Situation) -> tuple[int, int] | None:
    names = {"check_watches", "remove_watches", "add_watch"}
    if at.name in names - {"add_watch"} and at.step is not None and at.step.arguments[1] is None:
        return (1, 1) if at.codes() == (-121, -5) else None
    return (1, 1) if at.name in names and at.codes() == (-5, -8) else None


def _half_read_multi(at: Situation) -> tuple[int, int] | None:
    theirs, ours = at.theirs, at.ours
    if at.name != "multi" or at.step is None or not has_null(at.step):
        return None
    if not isinstance(ours, Reply) or (theirs.error, ours.error) != (0, -5):
        return None
    return (1, 1) if theirs.values[0] and theirs.values[0][0].kind == -1 else None


def _unknown_mode_in_multi(at: Situation) -> tuple[int, int] | None:
    if at.name != "multi" or at.step is None or at.codes() != (-5, 0):
        return None
    creates = [each for each in at.step.arguments[1] if each[0].startswith("create")]
    has_failed = bool(at.ours.values[0]) and at.ours.values[0][0].kind == -1
    return (1, 1) if has_failed and any(each[4] not in range(7) for each in creates) else None


def _unreadable_event(at: Situation) -> tuple[int, int] | None:
    if not isinstance(at.theirs, Event) or at.theirs.zxid != -1:
        return None
    path = at.theirs.path or ""
    return (1, 0) if any(_may_hide(step, path) for step in at.program) else None


def _may_hide(step: Step, path: str) -> bool:
    """Whether the step can give the path an ACL that does not allow everyone to read."""
    if step.kind != "call":
        return False
    calls = step.arguments[1] if step.arguments[0] == "multi" else (step.arguments,)
    for call in calls:
        where = {"set_acl": 2, "create": 3, "create2": 3, "create_container": 3, "create_ttl": 3}
        acl = call[where[call[0]]] if call[0] in where else None
        if acl and isinstance(call[1], str) and path.startswith(call[1]):
            readers = [each for each in acl if each.perms & 1 and each.scheme == "world"]
            if not readers:
                return True
    return False


def _echoed_text(at: Situation) -> tuple[int, int] | None:
    if at.name != "sync" or at.step is None:
        return None
    if at.codes() == (0, -5):
        return (1, 1) if at.step.arguments[1] is None else None
    if at.codes() != (0, 0):
        return None
    return (1, 1) if _plain_text(at.theirs.values[0]) == _plain_text(at.ours.values[0]) else None


def _plain_text(text: str) -> str:
    """Combine surrogate pairs, and replace undecodable text by a single mark."""
    text = text.encode("utf-16", "surrogatepass").decode("utf-16", "replace")
    return re.sub("\ufffd+", "\ufffd", text)


def _ephemerals_prefix(at: Situation) -> tuple[int, int] | None:
    if at.name != "get_ephemerals" or at.step is None or at.codes() != (0, 0):
        return None
    return (1, 1) if not can_exist(at.step.arguments[1]) and at.ours.values == ((),) else None


KNOWN_DIFFERENCES: Final = (
    KnownDifference(
        "zxid of missed events",
        "the events that setWatches fires carry a zxid in zkserver and -1 in Apache; clients "
        "ignore the field",
        _event_zxid,
    ),
    KnownDifference(
        "order of a transaction's events",
        "if a transaction deletes several znodes, such as the ephemerals of a session, Apache "
        "sends the events in the order of a hash table, and zkserver in the order of creation",
        _event_order,
    ),
    KnownDifference(
        "missed events of unreadable znodes",
        "zkserver sends no event for a znode that the client may not read (CVE-2024-23944); "
        "Apache omits this check in setWatches",
        _unreadable_event,
    ),
    KnownDifference(
        "multi with an unknown create mode",
        "Apache returns MarshallingError for the whole multi, and zkserver BadArguments for the "
        "operation. Neither server changes anything",
        _unknown_mode_in_multi,
    ),
    KnownDifference(
        "system znodes",
        "only the super user can write /zookeeper and /zookeeper/quota; in Apache every "
        "client can, and so change the quotas of others. The aversion of /zookeeper/config is 0 "
        "instead of -1. The test gives both servers the ACLs of zkserver after its first program",
        _system_nodes,
    ),
    KnownDifference(
        "malformed writes",
        "zkserver does not log a write that it cannot decode; Apache assigns a zxid and logs an "
        "error. The reply is MarshallingError; Apache returns BadArguments if only the path of a "
        "setData or setACL is null",
        _malformed_write,
        skipped=lambda at: at.theirs.zxid,
    ),
    KnownDifference(
        "malformed multi",
        "as for other writes; in addition, Apache sends the body of an empty multi after the "
        "error, which clients ignore",
        _malformed_multi,
        skipped=lambda at: at.theirs.zxid + 1,
    ),
    KnownDifference(
        "multi with a malformed operation after a failing one",
        "Apache executes the operations before it decodes the malformed one, and returns the first "
        "failure; zkserver decodes the whole request first. Neither server changes anything",
        _half_read_multi,
        skipped=lambda at: at.theirs.zxid,
    ),
    KnownDifference(
        "text in the reply to sync",
        "Java encodes a character above U+FFFF as two, and replaces several invalid bytes by one "
        "mark, Python each byte by its own. zkserver refuses a null path",
        _echoed_text,
    ),
    KnownDifference(
        "getEphemerals below a path that cannot exist",
        "Apache removes blanks and control characters from the prefix, which can leave the root; "
        "zkserver finds nothing below such a path",
        _ephemerals_prefix,
    ),
    KnownDifference(
        "malformed multiRead",
        "after the error, Apache sends the results of the earlier operations, which clients ignore",
        _malformed_multi_read,
    ),
    KnownDifference(
        "checkWatches",
        "zkserver checks the watches of the client's own connection; Apache succeeds if any "
        "connection has a watch, and fails for a path that is not absolute",
        _check_watches,
    ),
    KnownDifference(
        "unknown types of watches",
        "zkserver returns BadArguments for an unknown watcher type or mode; Apache returns "
        "MarshallingError. For checkWatches and removeWatches with a null path it reports that no "
        "watch exists",
        _unknown_watch_types,
    ),
)

NOT_GENERATED: Final = {
    "check outside a multi": (
        "Apache 3.8.0 logs a transaction that it cannot decode, and stops serving "
        "(ZOOKEEPER-2623); zkserver refuses the request"
    ),
    "a one-shot and a persistent watch of one connection on the same path": (
        "Apache 3.8.0 replaces the persistent watch by the one-shot one (ZOOKEEPER-4466, fixed in "
        "3.9); zkserver keeps both"
    ),
    "a wrong password while the session's connection is open": (
        "Apache closes the owner's connection before it checks the password, so that everyone who "
        "knows a session id can disconnect its client; zkserver checks the password first"
    ),
    "auth packets pipelined with other requests": (
        "Apache replies as soon as it has read them, out of order; zkserver keeps the order"
    ),
    "setACL pipelined with other requests": (
        "until the setACL is applied, Apache can check later writes against the old ACL, depending "
        "on timing; zkserver always uses the new one"
    ),
    "pipelining and multi with quotas": (
        "Apache compares a write with the applied usage only, so that pipelined writes, or the "
        "operations of one multi, can exceed a hard limit; zkserver includes pending changes"
    ),
    "watches on paths that cannot exist": (
        "zkserver returns BadArguments, as the clients do; Apache keeps these watches forever"
    ),
    "the empty path": "it means the root in Apache; zkserver accepts only absolute paths",
    "a create with the flags of a TTL node but without a TTL in a multi": (
        "Apache cannot decode it and returns MarshallingError for the whole multi; zkserver "
        "returns BadArguments, as both do for a single create"
    ),
    "unknown permissions": ("Apache stores and returns the bits above 31; zkserver removes them"),
    "IPv6 addresses in an ACL": "Apache 3.8.0 accepts only IPv4 addresses; zkserver accepts both",
    "createSession and deleteContainer sent by a client": (
        "Apache 3.8.0 accepts these internal operations from clients; zkserver refuses them"
    ),
}
