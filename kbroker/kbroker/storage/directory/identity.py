"""Determines to which broker and cluster a log directory belongs.

`meta.properties` names this owner. The `partition.metadata` of each log repeats the owner and adds
the partition's name; these lines are the log's *label*. A broker can therefore recognize a volume
of another broker, and a log under another partition's name, even if `meta.properties` was removed
or edited. The functions block and raise OSError.
"""

import re
from collections import Counter
from collections.abc import Iterable
from enum import Enum, auto
from typing import Final

from duolog_protocol.errors import DataDirectoryError
from duolog_protocol.tuples import NamedTuple
from duolog_runtime.disk.files import Files

from ..file_names import PARTITION_METADATA_FILE
from .text_files import META_PROPERTIES_FILE, CheckpointFormatError, MetaProperties, read_text

_LINES: Final = re.compile(
    r"^name: ([\w.-]+-\d+)\nowner: (\d+) (\S+) (.+)\n", re.MULTILINE | re.ASCII
)


class LabelDefect(Enum):
    """Why the `partition.metadata` of a log makes that log unusable."""

    UNREADABLE = auto()
    OTHER_PARTITION = auto()


class Label(NamedTuple):
    """The partition's name and owner, which follow Kafka's lines in `partition.metadata`."""

    name: str
    """TOPIC-PARTITION."""
    owner: MetaProperties

    @property
    def text(self) -> str:
        """The label as it is written to `partition.metadata`."""
        owner = self.owner
        return (
            f"name: {self.name}\nowner: {owner.broker_id} {owner.directory_id} {owner.cluster_id}\n"
        )


def read_label(files: Files, directory: str) -> Label | None:
    """Return the label of a log; None if it has none, as those of 0.5.0 and earlier."""
    try:
        found = _LINES.search(read_text(files, f"{directory}/{PARTITION_METADATA_FILE}"))
    except FileNotFoundError, NotADirectoryError, CheckpointFormatError:
        return None
    if found is None:
        return None
    name, broker_id, directory_id, cluster_id = found.groups()
    return Label(name, MetaProperties(int(broker_id), cluster_id, directory_id))


def owner_of(
    directory: str, stated: MetaProperties | None, named: Iterable[MetaProperties]
) -> MetaProperties | None:
    """Return the owner of a directory; None if nothing names one. No I/O.

    `stated` is the content of `meta.properties`, and `named` has the owners that the logs name.
    Single logs may come from other brokers. Raises DataDirectoryError if all of them do.
    """
    counts: Counter[MetaProperties] = Counter()
    for each in named:
        if stated and (each.broker_id, each.cluster_id) == (stated.broker_id, stated.cluster_id):
            return stated
        counts[each] += 1
    if not counts:
        return stated
    usual = max(counts, key=counts.__getitem__)
    if stated is None:
        return usual
    raise DataDirectoryError(
        f"{directory}/{META_PROPERTIES_FILE} names broker {stated.broker_id} of cluster "
        f"{stated.cluster_id}, but the logs belong to broker {usual.broker_id} of cluster "
        f"{usual.cluster_id}: give each broker its own volume. If the file is wrong, delete it "
        f"and start the broker with id {usual.broker_id}. If you have copied the logs on purpose, "
        f"delete the line 'owner' from each {PARTITION_METADATA_FILE}"
    )
