"""duolog's client library: `Producer`, `Consumer` and `Admin` for kbroker, `ZkClient` for zkserver.

Import all public names from this module, also the exceptions. A submodule is loaded when one of its
names is first used, so a program that uses only `ZkClient` does not load the Kafka clients.
"""

from __future__ import annotations

from importlib import import_module
from typing import TYPE_CHECKING, Any

from . import errors
from .errors import *  # noqa: F403 - all exceptions, which `errors.__all__` lists

if TYPE_CHECKING:
    # isort: off
    from duolog_protocol.types import (
        Acl as Acl,
        EventType as EventType,
        KeeperState as KeeperState,
        Perms as Perms,
        Stat as Stat,
        TopicPartition as TopicPartition,
        WatcherType as WatcherType,
    )
    from duolog_runtime.tls_context import client_tls_context as client_tls_context

    from .access_values import (
        AclBinding as AclBinding,
        AclFilter as AclFilter,
        QuotaEntity as QuotaEntity,
    )
    from .acls import (
        CREATOR_ALL_ACL as CREATOR_ALL_ACL,
        OPEN_ACL_UNSAFE as OPEN_ACL_UNSAFE,
        READ_ACL_UNSAFE as READ_ACL_UNSAFE,
        make_acl as make_acl,
        make_digest_acl as make_digest_acl,
        make_digest_acl_credential as make_digest_acl_credential,
    )
    from .admin.admin import Admin as Admin
    from .client_config import read_client_config as read_client_config
    from .consumer.consumer import Consumer as Consumer
    from .consumer.share_consumer import ShareConsumer as ShareConsumer, ShareRecord as ShareRecord
    from .core.zk_session import SessionState as SessionState
    from .core.zk_watches import WatchedEvent as WatchedEvent
    from .producer.producer import Producer as Producer
    from .recipes.barrier import Barrier as Barrier, DoubleBarrier as DoubleBarrier
    from .recipes.cache import (
        NodeData as NodeData,
        TreeCache as TreeCache,
        TreeEvent as TreeEvent,
        TreeEventType as TreeEventType,
    )
    from .recipes.counter import Counter as Counter
    from .recipes.election import Election as Election
    from .recipes.lease import (
        MultiNonBlockingLease as MultiNonBlockingLease,
        NonBlockingLease as NonBlockingLease,
    )
    from .recipes.lock import Lock as Lock, ReadLock as ReadLock, WriteLock as WriteLock
    from .recipes.partitioner import (
        PartitionState as PartitionState,
        SetPartitioner as SetPartitioner,
    )
    from .recipes.party import Party as Party, ShallowParty as ShallowParty
    from .recipes.queue import LockingQueue as LockingQueue, Queue as Queue
    from .recipes.semaphore import Semaphore as Semaphore
    from .recipes.watchers import watch_children as watch_children, watch_data as watch_data
    from .retry import Retry as Retry
    from .values import (
        ConsumerRebalanceListener as ConsumerRebalanceListener,
        ConsumerRecord as ConsumerRecord,
        NewTopic as NewTopic,
        OffsetAndMetadata as OffsetAndMetadata,
        OffsetAndTimestamp as OffsetAndTimestamp,
        RecordMetadata as RecordMetadata,
    )
    from .zk.client import (
        MultiRead as MultiRead,
        Transaction as Transaction,
        WatchStream as WatchStream,
        ZkClient as ZkClient,
    )

_HOMES = {
    "Acl": "duolog_protocol.types",
    "AclBinding": "duolog.access_values",
    "AclFilter": "duolog.access_values",
    "Admin": "duolog.admin",
    "Barrier": "duolog.recipes.barrier",
    "CREATOR_ALL_ACL": "duolog.acls",
    "Consumer": "duolog.consumer",
    "ConsumerRebalanceListener": "duolog.values",
    "ConsumerRecord": "duolog.values",
    "Counter": "duolog.recipes.counter",
    "DoubleBarrier": "duolog.recipes.barrier",
    "Election": "duolog.recipes.election",
    "EventType": "duolog_protocol.types",
    "KeeperState": "duolog_protocol.types",
    "Lock": "duolog.recipes.lock",
    "LockingQueue": "duolog.recipes.queue",
    "MultiNonBlockingLease": "duolog.recipes.lease",
    "MultiRead": "duolog.zk",
    "NewTopic": "duolog.values",
    "NodeData": "duolog.recipes.cache",
    "NonBlockingLease": "duolog.recipes.lease",
    "OPEN_ACL_UNSAFE": "duolog.acls",
    "OffsetAndMetadata": "duolog.values",
    "OffsetAndTimestamp": "duolog.values",
    "PartitionState": "duolog.recipes.partitioner",
    "Party": "duolog.recipes.party",
    "Perms": "duolog_protocol.types",
    "Producer": "duolog.producer",
    "Queue": "duolog.recipes.queue",
    "QuotaEntity": "duolog.access_values",
    "READ_ACL_UNSAFE": "duolog.acls",
    "ReadLock": "duolog.recipes.lock",
    "RecordMetadata": "duolog.values",
    "Retry": "duolog.retry",
    "Semaphore": "duolog.recipes.semaphore",
    "SessionState": "duolog.core.zk_session",
    "SetPartitioner": "duolog.recipes.partitioner",
    "ShallowParty": "duolog.recipes.party",
    "ShareConsumer": "duolog.consumer.share_consumer",
    "ShareRecord": "duolog.consumer.share_consumer",
    "Stat": "duolog_protocol.types",
    "TopicPartition": "duolog_protocol.types",
    "Transaction": "duolog.zk",
    "TreeCache": "duolog.recipes.cache",
    "TreeEvent": "duolog.recipes.cache",
    "TreeEventType": "duolog.recipes.cache",
    "WatchStream": "duolog.zk",
    "WatchedEvent": "duolog.core.zk_watches",
    "WatcherType": "duolog_protocol.types",
    "WriteLock": "duolog.recipes.lock",
    "ZkClient": "duolog.zk",
    "client_tls_context": "duolog_runtime.tls_context",
    "make_acl": "duolog.acls",
    "make_digest_acl": "duolog.acls",
    "make_digest_acl_credential": "duolog.acls",
    "read_client_config": "duolog.client_config",
    "watch_children": "duolog.recipes.watchers",
    "watch_data": "duolog.recipes.watchers",
}

if not TYPE_CHECKING:  # type checkers follow the imports
    __all__ = [*_HOMES, *errors.__all__]  # noqa: PLE0604


def __getattr__(name: str) -> Any:
    home = _HOMES.get(name)
    if home is None:
        raise AttributeError(f"module 'duolog' has no attribute {name!r}")
    return getattr(import_module(home), name)
