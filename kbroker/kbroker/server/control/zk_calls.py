"""Helpers for ZooKeeper: create missing znodes, and raise a transaction's error."""

from __future__ import annotations

from collections.abc import Iterable
from typing import Any

from duolog.zk import ZkClient
from duolog_protocol.errors import Error, NodeExistsError, RolledBackError

from ...controller.znodes import PERSISTENT_PARENTS


async def create_if_missing(zk: ZkClient, path: str, data: bytes) -> None:
    """Create a znode, and its parents, if it does not exist."""
    try:
        await zk.create(path, data, makepath=True)
    except NodeExistsError:
        return


async def restore_parents(zk: ZkClient) -> bool:
    """Create the parents that somebody has deleted, and return whether there were any.

    Those below /brokers are left to the next registration, which finds out whether the metadata is
    lost. An empty /brokers/topics would look like a cluster without topics.
    """
    paths = [path for path in PERSISTENT_PARENTS if not path.startswith("/brokers/")]
    missing = [path for path in paths if await zk.exists(path) is None]
    for path in missing:
        await create_if_missing(zk, path, b"")
    return bool(missing)


def first_error_raised(results: Iterable[Any]) -> list[Any]:
    """Return the results of a transaction, or raise the error of the operation that failed.

    The other operations have a RolledBackError, which is raised only if there is no other error.
    """
    found = list(results)
    errors = [each for each in found if isinstance(each, Error)]
    for error in errors:
        if not isinstance(error, RolledBackError) and getattr(error, "code", 0) != 0:
            raise error
    if errors:
        raise errors[0]
    return found
