"""Finds ZooKeeper quotas that could make the brokers' writes to ZooKeeper fail.

Before duolog 0.4.0, zkserver let any client set a quota, so the operator may not know of an
existing quota. The broker therefore removes each hard limit that it finds on the cluster's own
znodes. A limit on the chroot or its parents may have been set by the operator of the ensemble, so
the broker only logs a warning about it.
"""

import re
from collections.abc import Callable
from contextlib import suppress
from typing import Final

from duolog.zk import ZkClient
from duolog_protocol.errors import NoAuthError, NoNodeError, NotEmptyError
from duolog_protocol.remedies import SOME_ADDRESS, duolog
from duolog_runtime.logs import Logger

_ROOT: Final = "/zookeeper/quota"
_LIMITS: Final = "zookeeper_limits"
_HARD: Final = re.compile(rb"HardLimit=\d")
_MAX_ZNODES: Final = 1_000
_REMOVAL: Final = duolog("zk quota del", "PATH", "-z", SOME_ADDRESS, "--digest-file", "FILE")
"""The paths are absolute, so this command must not use the broker's chroot."""
_ADVICE: Final = (
    "a hard quota can block topic and ACL changes: unless you set it on purpose, run "
    f"{_REMOVAL} as a zkserver super user"
)


async def clear_quotas(
    zk: ZkClient, chroot: str, is_own: Callable[[str], bool], log: Logger
) -> None:
    """`zk` has no chroot. `is_own` decides about the names of the chroot's children."""
    parents = [chroot[: each.end()] for each in re.finditer("[^/]+", chroot)]
    left = [each for each in parents if await _may_be_limited(zk, each)]
    waiting = [chroot]
    for _ in range(_MAX_ZNODES):
        if not waiting:
            break
        path = waiting.pop()
        try:
            names = await zk.get_children(_ROOT + path)
            if path == chroot:
                names = [*filter(is_own, names)]
            waiting += [f"{path}/{each}" for each in names if not each.startswith("zookeeper_")]
            if _LIMITS in names and await _may_be_limited(zk, path):
                await zk.delete(f"{_ROOT}{path}/{_LIMITS}")
                log.warning("znode_quota_removed", path=path)
                with suppress(NoNodeError, NotEmptyError):
                    await zk.delete(f"{_ROOT}{path}/zookeeper_stats")
        except NoNodeError:
            continue
        except NoAuthError, NotEmptyError:
            left.append(path or "/")
    if left := [*dict.fromkeys(left + waiting)]:
        log.warning("znodes_may_have_quotas", paths=left[:10], advice=_ADVICE)


async def _may_be_limited(zk: ZkClient, path: str) -> bool:
    try:
        data, _ = await zk.get(f"{_ROOT}{path}/{_LIMITS}")
    except NoNodeError:
        return False
    except NoAuthError:
        return True
    return _HARD.search(data or b"") is not None
