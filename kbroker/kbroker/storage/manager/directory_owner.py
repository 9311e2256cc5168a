"""Checks that the log directory belongs to this broker and cluster, before the broker writes to it.

The functions do blocking file I/O.
"""

import random
from dataclasses import replace

from duolog_protocol.errors import ConfigError, DataDirectoryError
from duolog_protocol.types import TopicPartition
from duolog_runtime.disk.files import Files
from duolog_runtime.settings.problems import SettingUsageError

from ..directory.identity import owner_of, read_label
from ..directory.last_run import LAST_RUN_FILE
from ..directory.loss_history import CONTINUITY_FILE
from ..directory.text_files import (
    META_PROPERTIES_FILE,
    MetaProperties,
    check_meta_properties,
    read_meta_properties,
    write_meta_properties,
)
from ..removal import may_be_log


def partitions_in(files: Files, directory: str) -> list[TopicPartition]:
    """Return the partitions that have a directory."""
    found: list[TopicPartition] = []
    for name in files.list(directory):
        topic, dash, number = name.rpartition("-")
        if dash and number.isdecimal() and may_be_log(files, f"{directory}/{name}"):
            found.append(TopicPartition(topic, int(number)))
    return found


def checked_owner(files: Files, directory: str, broker_id: int) -> MetaProperties | None:
    """Return the broker and cluster that own the directory; None if no file names them.

    Raises ConfigError, DataDirectoryError.
    """
    labels = (read_label(files, f"{directory}/{t}-{n}") for t, n in partitions_in(files, directory))
    stated = read_meta_properties(files, directory)
    owner = owner_of(directory, stated, (each.owner for each in labels if each))
    if owner is not None:
        if broker_id not in {-1, owner.broker_id}:
            rule = f"the data directory belongs to broker {owner.broker_id}"
            if stated:
                rule += (
                    f": use that id, or leave {directory} to it and use this broker's own volume"
                )
            else:
                rule += ", according to its logs: give each broker its own volume"
            raise ConfigError("broker_id", broker_id, rule)
        return owner
    names = files.list(directory)
    if strangers := [name for name in names if name.startswith(("log.", "zk"))]:
        raise DataDirectoryError(
            f"{directory} contains {strangers[0]!r}, so it is not a broker's data directory: "
            "choose another one"
        )
    if broker_id == -1 and LAST_RUN_FILE in names:
        rule = (
            f"must be set to the broker id that previously used {directory}, because its "
            f"{META_PROPERTIES_FILE} is missing"
        )
        raise SettingUsageError("broker_id", broker_id, rule)
    return None


def claim(
    files: Files,
    directory: str,
    found: MetaProperties | None,
    new: MetaProperties,
    rng: random.Random,
) -> MetaProperties:
    """Return the broker and cluster that own the directory, and store them in `meta.properties`.

    `found` is the existing owner according to `checked_owner`. A directory without one gets the
    owner `new`. Raises DataDirectoryError if the existing owner has another broker id or cluster id
    than `new`.
    """
    stated = read_meta_properties(files, directory)
    owner = stated or found or new
    check_meta_properties(
        owner, directory=directory, broker_id=new.broker_id, cluster_id=new.cluster_id
    )
    if not owner.directory_id:
        owner = replace(owner, directory_id=f"{rng.getrandbits(128):032x}")
    if owner != stated:
        write_meta_properties(files, directory, owner)
    return owner


def withdraw_claim(files: Files, directory: str) -> None:
    """Free an unused directory for another broker id, by deleting its `meta.properties`.

    Does nothing once the broker has registered or created a log.
    """
    names = files.list(directory)
    is_used = LAST_RUN_FILE in names or CONTINUITY_FILE in names or partitions_in(files, directory)
    if not is_used and read_meta_properties(files, directory):
        files.unlink(f"{directory}/{META_PROPERTIES_FILE}")
        files.sync_dir(directory)
