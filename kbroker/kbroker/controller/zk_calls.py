"""Creates missing znodes."""

from duolog.zk import ZkClient
from duolog_protocol.errors import NodeExistsError

from ..metadata.znodes import PERSISTENT_PARENTS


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
