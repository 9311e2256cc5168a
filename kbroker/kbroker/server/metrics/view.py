"""The interface through which the metrics read the parts of a running broker."""

from typing import Protocol

from ...apis.share_apis import ShareApis
from ...apis.transaction_apis import TransactionApis
from ...controller.cluster_control import ClusterControl
from ...controller.failure_detection.disk_watch import DiskWatch
from ...groups.group_coordinator import GroupCoordinator
from ...groups.returned_logs import ReturnedLogs
from ...network.connections import Connections
from ...replication.replica_manager import ReplicaManager
from ...replication.replication_progress import ReplicationProgress
from ...settings.broker_config import BrokerConfig
from ...storage.manager.log_cleaner import LogCleaner
from ...storage.manager.log_manager import LogManager
from ..cleanup import Cleanup
from .record_ends import RecordEnds


class BrokerView(Protocol):
    """A broker as the metrics see it. The coordinators are None until they are loaded."""

    config: BrokerConfig
    logs: LogManager
    disk_watch: DiskWatch
    cleaner: LogCleaner
    cleanup: Cleanup
    replicas: ReplicaManager
    connections: Connections
    control: ClusterControl
    progress: ReplicationProgress
    record_ends: RecordEnds
    returned_logs: ReturnedLogs
    awaits_metadata: bool

    @property
    def transactions(self) -> TransactionApis | None:
        """The handlers of transactions."""
        ...

    @property
    def shares(self) -> ShareApis | None:
        """The handlers of share groups."""
        ...

    @property
    def groups(self) -> GroupCoordinator | None:
        """The coordinator of consumer groups."""
        ...

    @property
    def delayed_count(self) -> int:
        """Number of requests that wait for acknowledgements or data."""
        ...
