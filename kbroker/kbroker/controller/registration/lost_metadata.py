"""Holds back a starting broker whose zkserver is empty, until an operator has rebuilt the metadata.

Meanwhile the broker publishes its inventory in ephemeral znodes, for `duolog cluster rebuild`. It
neither registers nor reads access rules, so it serves no records and grants nothing.
"""

import asyncio
import os
import shlex
from collections.abc import Callable
from contextlib import suppress
from typing import Final

from duolog.zk import ZkClient
from duolog_protocol.errors import (
    CorruptRecordError,
    Error,
    NoAuthError,
    NodeExistsError,
    StorageError,
)
from duolog_runtime.disk.executor import run_on_disk
from duolog_runtime.logs import Logger

from ...metadata import znodes
from ...metadata.inventory import FoundLog, Inventory, encode_inventory
from ...metadata.metadata_image import NO_LOG, LogEnd
from ...metadata.topic_rules.topic_names import CONSUMER_OFFSETS, TRANSACTION_STATE
from ...settings.broker_config import BrokerConfig
from ...storage.directory.identity import read_label
from ...storage.directory.text_files import CheckpointFormatError, read_partition_metadata
from ...storage.manager.log_manager import LogManager
from ...storage.manager.metadata_file import read_metadata_copy
from ..control_plane import LOST_METADATA_ADVICE
from .directory_generations import has_run_with
from .registrar import session_id_of

_POLL_SECONDS: Final = 0.25


async def until_metadata_exists(
    zk: ZkClient, logs: LogManager, config: BrokerConfig, log: Logger, on_lost: Callable[[], None]
) -> None:
    """Return when the broker may join or found a cluster. Raises StorageError, OSError."""
    owner, parts = logs.found_owner, None
    published_in, last_error = 0, ""
    while True:
        try:
            if not await _is_lost(zk, None if owner is None else owner.broker_id):
                return
            if parts is None:
                on_lost()
                log.error(
                    "metadata_lost", advice=str(LOST_METADATA_ADVICE), command=_command(config)
                )
                parts = await run_on_disk(
                    logs.workers.upkeep,
                    lambda: encode_inventory(_inventory(logs, config)) if owner else [],
                )
            if (session_id := session_id_of(zk)) != published_in:
                for number, part in enumerate(parts):
                    with suppress(NodeExistsError):
                        path = f"{znodes.INVENTORIES}/{session_id:x}.{number:06d}"
                        await zk.create(path, part, ephemeral=True, makepath=True)
                published_in = session_id
        except NoAuthError:
            return  # the registration explains a wrong identity
        except StorageError:
            raise
        except Error as error:
            if str(error) != last_error:
                log.warning("coordination_interrupted", error=(last_error := str(error)))
        await asyncio.sleep(_POLL_SECONDS)


def _command(config: BrokerConfig) -> str:
    files = {
        "--digest-file": config.zookeeper_digest_file,
        "--ssl-certfile": config.zookeeper_ssl_keystore_location,
        "--ssl-cafile": config.zookeeper_ssl_truststore_location,
    }
    words = ["duolog", "cluster", "rebuild", "-z", config.zookeeper]
    for flag, path in files.items():
        if path:
            words += [flag, os.path.abspath(path)]
    return shlex.join(words)


async def _is_lost(zk: ZkClient, broker_id: int | None) -> bool:
    """`broker_id` is None for a new directory, which must not found a cluster while others wait."""
    if broker_id is None:
        waiting = await zk.exists(znodes.INVENTORIES)
        if waiting is None or not (waiting.num_children or waiting.version):
            return False
        return not await zk.exists(znodes.CLUSTER_ID)
    if await zk.exists(znodes.CLUSTER_ID):
        return False
    await zk.sync("/")  # this zkserver may lag
    return not (await zk.exists(znodes.CLUSTER_ID) or await has_run_with(zk, broker_id))


def _inventory(logs: LogManager, config: BrokerConfig) -> Inventory:
    """Recover each log to learn its end, and close it again; blocking."""
    owner, history = logs.found_owner, logs.loss_history
    assert owner is not None and history is not None
    copy = read_metadata_copy(logs.files, logs.directory)
    copy = copy if copy and copy.cluster_id == owner.cluster_id else None
    replicated = set()
    for topic in copy.topics if copy else ():
        for number, partition in topic.partitions.items():
            if len(partition.assignment.replicas) > 1:
                replicated.add((topic.topic_id, number))
    found_logs: list[FoundLog] = []
    last_producer_id, defaults = -1, config.topic_defaults()
    for key in logs.partitions_on_disk():
        name, topic_id, end = f"{key.topic}-{key.partition}", None, NO_LOG
        label = read_label(logs.files, f"{logs.directory}/{name}")
        with suppress(CheckpointFormatError, NotADirectoryError):
            topic_id = read_partition_metadata(logs.files, f"{logs.directory}/{name}")
        if topic_id is None or (label is not None and label.name != name):
            continue  # the broker reports it when it serves
        with suppress(CorruptRecordError, CheckpointFormatError):
            has_others = (topic_id, key.partition) in replicated
            log, producers, _ = logs.open_or_create(key, topic_id, defaults, has_others=has_others)
            end = LogEnd(log.last_record_epoch, log.log_end_offset)
            last_producer_id = max([last_producer_id, *producers.last_batches()])
            log.abandon()
        found_logs.append(FoundLog(*key, topic_id, end))
    return Inventory(
        owner.broker_id,
        owner.cluster_id,
        owner.directory_id,
        generation=history.last_run.run.confirmed,
        last_producer_id=last_producer_id,
        is_open_without_acls=bool(config.authorizer_class_name)
        and config.allow_everyone_if_no_acl_found,
        internal_partitions={
            CONSUMER_OFFSETS: config.offsets_topic_num_partitions,
            TRANSACTION_STATE: config.transaction_state_log_num_partitions,
        },
        logs=found_logs,
        copy=copy,
    )
