"""Refuses a data directory in which only the zkservers or only the brokers have their data.

Such a cluster would open its ports, but its topics could be neither read nor written. `duolog up`,
`duolog run`, `duolog server` and the image all call this module before they start a server.
No remedy deletes anything, because a refused directory may hold the only copy of something.
"""

import os
import shlex
from collections.abc import Iterable, Mapping
from pathlib import Path
from typing import TYPE_CHECKING, Final

from duolog_protocol.errors import Error
from duolog_protocol.remedies import ManualPage
from duolog_runtime.disk.files import RealFiles

if TYPE_CHECKING:
    from zkserver.tree.datatree import Node

BROKER_FOLDERS: Final = ("kbroker*", "broker-*")
ZK_FOLDERS: Final = ("zkserver*", "zk-*")
"""The folders of child processes, and those of a test cluster."""
_BROKER_FILES: Final = ("meta.properties", "last-run", "*/[0-9]*.log")
"""Any of these is a broker's data. A broker writes `meta.properties` again if it was deleted."""
_ZK_FILE: Final = "identity"


def files_in(data: str, folders: Iterable[str], name: str) -> list[Path]:
    """Return the matching files in the folders of one kind of server."""
    return [path for folder in folders for path in Path(data).glob(f"{folder}/{name}")]


def require_whole_directory(data: str, *, may_rebuild: bool = False) -> None:
    """Check the directory of `duolog up` or `duolog run`. Raises Error.

    With `may_rebuild`, brokers without metadata may start, and wait for `duolog cluster rebuild`.
    """
    has_brokers = any(map(_has_broker_data, files_in(data, BROKER_FOLDERS, "")))
    zkservers = [path.parent for path in files_in(data, ZK_FOLDERS, _ZK_FILE)]
    if has_brokers and not zkservers and not may_rebuild:
        guide = ManualPage("operate/backup.md#rebuild-lost-metadata")
        raise Error(
            f"{data} has the brokers' records, but zkserver's data is gone. To keep the records, "
            f"run `duolog up --data {shlex.quote(data)}` with the cluster's other options but "
            f"without -d, and see {guide}. To start over, move {data} away"
        )
    if not has_brokers and any(_lists_topics(_znodes_in(str(folder))) for folder in zkservers):
        raise _records_are_gone(data)


def require_whole_node(broker_data: str, zk_data: str) -> None:
    """Check the directories of a broker and its standalone zkserver. Raises Error."""
    from kbroker.metadata import znodes

    if _has_broker_data(Path(broker_data)) or not os.path.exists(os.path.join(zk_data, _ZK_FILE)):
        return

    # If further brokers use this zkserver, they may have copies of the records.
    nodes = _znodes_in(zk_data)
    members = nodes.get(znodes.MEMBERS)
    has_others = members is not None and len(znodes.decode_members(members.data).brokers) > 1
    if _lists_topics(nodes) and not has_others:
        raise _records_are_gone(zk_data, f" from {broker_data}")


def _has_broker_data(folder: Path) -> bool:
    return any(any(folder.glob(pattern)) for pattern in _BROKER_FILES)


def _records_are_gone(directory: str, place: str = "") -> Error:
    return Error(
        f"{directory} still lists topics, but the brokers' records are gone{place}. Put them back, "
        f"or to start over, move {directory} away"
    )


def _znodes_in(directory: str) -> Mapping[str, Node]:
    from zkserver.tools.read_only import read_state

    try:
        return read_state(RealFiles(), directory).tree.nodes
    except Error, OSError:
        return {}  # its server reports that


def _lists_topics(nodes: Mapping[str, Node]) -> bool:
    """A first start can fail between the zkserver and the broker, which loses nothing."""
    from kbroker.metadata.znodes import TOPICS

    return any(path.startswith(f"{TOPICS}/") for path in nodes)
