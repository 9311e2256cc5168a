"""Recognizes the topics and znodes in which a cluster keeps its own state.

A change to them needs the user's consent. Brokers may use a chroot, which is recognized by the
znode `brokers/ids` inside it.
"""

import asyncio
import re
from collections.abc import Sequence
from typing import TYPE_CHECKING, Final

from duolog_protocol.errors import NoAuthError

from .phrases import counted

if TYPE_CHECKING:
    from duolog import ZkClient

RECEIPTS_TOPIC: Final = "_duolog_copies"
OWN_TOPICS: Final = {
    RECEIPTS_TOPIC: "Copies forget what they have copied, so repeating one duplicates its records.",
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
    "admin/delete_topics",
    "brokers",
    "cluster/id",
    "controller",
    "controller_epoch",
    "feature",
    "config/brokers",
    "config/changes",
    "config/clients",
    "config/groups",
    "config/ips",
    "config/topics",
    "config/users",
    "isr_change_notification",
    "kafka-acl",
    "kafka-acl-changes",
    "kafka-acl-extended",
    "kafka-acl-extended-changes",
    "latest_producer_id_block",
    "log_dir_event_notification",
)
"""The brokers' subtrees. Other programs may have znodes beside them, such as `/config/shop`."""
OWN_PARENTS: Final = frozenset(name.partition("/")[0] for name in OWN_ZNODES if "/" in name)
"""The znodes that the brokers share with other programs."""
_OWN_NAME: Final = re.compile(f"(?=/({'|'.join(OWN_ZNODES)})(/|$))")
_PATHS_PER_TURN: Final = 1000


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
    owners = {"_schemas": "schema registry keeps its", RECEIPTS_TOPIC: "copy command keeps its"}
    owner = owners.get(topic, "brokers keep their")
    return [f"The {owner} own state in {topic}, and a change from outside can corrupt it."]


async def losses_of_znodes(
    zk: ZkClient, paths: Sequence[str], *, is_above_enough: bool = False
) -> list[str]:
    """Describe the risk if any of these znodes belongs to brokers. Raises Error.

    With `is_above_enough`, the first path also counts if it is a parent of theirs, whose ACL or
    quota governs them.
    """
    has_brokers: dict[str, bool] = {}
    owned = []
    for at, path in enumerate(paths):
        if at % _PATHS_PER_TURN == 0:
            await asyncio.sleep(0)
        real = (zk.chroot + path).rstrip("/")
        for root in _possible_roots(real, is_above_enough=is_above_enough and at == 0):
            if root not in has_brokers:
                has_brokers[root] = await _has_brokers(zk, root)
            if has_brokers[root]:
                owned.append(path)
                break
    if not owned:
        return []
    which = owned[0] if len(owned) == 1 else f"{counted(len(owned), 'znode')}, such as {owned[-1]}"
    loss = (
        f"The brokers keep their metadata in {which}. After this change, they can lose topics, "
        "settings or permissions, or stop serving."
    )
    return [loss]


def _possible_roots(path: str, *, is_above_enough: bool) -> list[str]:
    """Return each chroot whose brokers would own a znode of this name. The top one is empty."""
    roots = [path[: match.start()] for match in _OWN_NAME.finditer(path)]
    if is_above_enough:
        parent, _, name = path.rpartition("/")
        roots += [path, parent] if name in OWN_PARENTS else [path]
    return roots


async def _has_brokers(zk: ZkClient, root: str) -> bool:
    if len(root) < len(zk.chroot):
        return True  # the client's own chroot has one of the brokers' names, and hides the rest
    try:
        return await zk.exists(f"{root.removeprefix(zk.chroot)}/brokers/ids") is not None
    except NoAuthError:
        return True  # only a znode that exists has an ACL
