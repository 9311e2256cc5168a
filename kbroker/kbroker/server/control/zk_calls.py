"""Two helpers for ZooKeeper: create a znode if it is missing, and raise a transaction's error."""

from __future__ import annotations

from collections.abc import Iterable
from typing import Any

from duolog.zk import ZkClient
from duolog_protocol.errors import Error, NodeExistsError, RolledBackError


async def create_if_missing(zk: ZkClient, path: str, data: bytes) -> None:
    """Create a znode, and its parents, if it does not exist."""
    try:
        await zk.create(path, data, makepath=True)
    except NodeExistsError:
        return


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
