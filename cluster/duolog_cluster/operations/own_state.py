"""Recognizes the topics and znodes in which a cluster keeps its own state.

A change to them needs the user's consent. Brokers may use a chroot, which is recognized by the
znode `brokers/ids` inside it.
"""

from __future__ import annotations

from collections.abc import Iterable
from pathlib import PurePosixPath
from typing import Final

from duolog import ZkClient
from duolog_protocol.errors import NoAuthError

from .phrases import counted

OWN_TOPICS: Final = {
    "_schemas": (
        "The schema registry loses {schemas}. Records that were written with these schemas can no "
        "longer be decoded, in any topic."
    ),
    "__consumer_offsets": (
        "All groups lose their committed offsets. Their consumers then skip records or read them "
        "again, depending on auto.offset.reset."
    ),
    "__transaction_state": (
        "The brokers lose all transactional ids. Open transactions can neither commit nor abort, "
        "and block read_committed consumers."
    ),
    "__share_group_state": "All share groups lose their positions, and skip or repeat records.",
}
"""What is lost with the records of each."""
OWN_ZNODES: Final = (
    *("admin/delete_topics", "brokers", "cluster/id", "controller", "controller_epoch", "feature"),
    *("config/brokers", "config/changes", "config/clients", "config/groups", "config/ips"),
    *("config/topics", "config/users", "isr_change_notification", "kafka-acl"),
    *("kafka-acl-changes", "kafka-acl-extended", "kafka-acl-extended-changes"),
    *("latest_producer_id_block", "log_dir_event_notification"),
)
"""The brokers' subtrees. Other programs may have znodes beside them, such as `/config/shop`."""
OWN_PARENTS: Final = frozenset(name.partition("/")[0] for name in OWN_ZNODES if "/" in name)
"""The znodes that the brokers share with other programs."""


def losses_of_deleting(topic: str, schemas: str = "") -> list[str]:
    """Describe what is lost with the records of an internal topic, besides those records."""
    if not topic.startswith("_"):
        return []
    other = "The name suggests an internal topic. The application that owns it loses its state."
    text = OWN_TOPICS.get(topic, other).format(schemas=schemas or "all subjects and schemas")
    return [f"{topic}: {text}"]


def losses_of_writing(topic: str) -> list[str]:
    """Describe the risk of records or settings that don't come from a topic's owner."""
    if topic not in OWN_TOPICS:
        return []
    owner = "schema registry keeps its" if topic == "_schemas" else "brokers keep their"
    return [f"The {owner} own state in {topic}, and a change from outside can corrupt it."]


async def losses_of_znodes(
    zk: ZkClient, paths: Iterable[str], *, with_parents: bool = False
) -> list[str]:
    """Describe the risk if any of these znodes belongs to brokers. Raises Error.

    `with_parents` also counts the znodes directly above theirs, whose ACLs govern them.
    """
    chroot = PurePosixPath(zk.chroot or "/")
    is_root: dict[PurePosixPath, bool] = {}
    owned = []
    for path in paths:
        for root in _possible_roots(chroot / path.lstrip("/"), with_parents=with_parents):
            if root not in is_root:
                is_root[root] = await _has_brokers(zk, chroot, root)
            if is_root[root]:
                owned.append(path)
                break
    if not owned:
        return []
    which = owned[0] if len(owned) == 1 else f"{counted(len(owned), 'znode')}, such as {owned[-1]}"
    return [
        f"The brokers keep their metadata in {which}. After this change, they can lose topics, "
        "settings or permissions, or stop serving."
    ]


def _possible_roots(path: PurePosixPath, *, with_parents: bool) -> list[PurePosixPath]:
    """Return each chroot whose brokers would own a znode of this name."""
    parts = path.parts
    roots = [path] if with_parents else []
    for at in range(1, len(parts)):
        is_owned = parts[at] in OWN_ZNODES or "/".join(parts[at : at + 2]) in OWN_ZNODES
        is_parent = with_parents and at == len(parts) - 1 and parts[at] in OWN_PARENTS
        if is_owned or is_parent:
            roots.append(PurePosixPath(*parts[:at]))
    return roots


async def _has_brokers(zk: ZkClient, chroot: PurePosixPath, root: PurePosixPath) -> bool:
    if not root.is_relative_to(chroot):
        return True  # the client's own chroot has one of the brokers' names, and hides the rest
    try:
        return await zk.exists(str("/" / root.relative_to(chroot) / "brokers/ids")) is not None
    except NoAuthError:
        return True  # only a znode that exists has an ACL
