"""Several brokers in one process: real logs, replicas and handlers, without sockets and zkserver.

`Cluster` has the state of one partition as the znode has it, and tells the brokers about it. Tests
decide when a follower fetches, and when the disks sync.
"""

from collections.abc import Callable, Mapping
from pathlib import Path
from typing import Any

from duolog_protocol.batches.batch_headers import iter_headers
from duolog_protocol.batches.record_decoding import decode_records
from duolog_protocol.broker.broker_messages import (
    FetchPartition,
    FetchRequest,
    FetchResponse,
    ListOffsetsPartition,
    ProducePartition,
    ProduceRequest,
    ProduceResponse,
)
from duolog_protocol.types import TopicPartition
from duolog_runtime.clocks import ManualClock
from duolog_runtime.disk.executor import InlineDisk
from duolog_runtime.disk.files import Files, RealFiles
from duolog_runtime.disk.steps import run_now
from duolog_runtime.logs import RecordingLogger
from kbroker.apis.data_apis import DataApis
from kbroker.metadata.metadata_image import (
    EMPTY_IMAGE,
    BrokerInfo,
    MetadataImage,
    PartitionImage,
    TopicImage,
)
from kbroker.metadata.topic_rules.topic_config import TopicConfig
from kbroker.replication.pure.partition import IsrChange
from kbroker.replication.pure.purgatory import Purgatory
from kbroker.replication.replica import Replica
from kbroker.replication.replica_fetcher import ReplicaFetcher
from kbroker.replication.replica_manager import ReplicaManager
from tests.harness import lifecycles
from tests.harness.log_managers import log_manager

from .replica_support import TOPIC_ID, encode

KEY = TopicPartition("t", 0)


class Context:
    """Keeps the response of one request."""

    peer = client_id = ""
    local_address = link = kafka_version = None
    is_legacy_producer = False

    def __init__(self, on_answer: Callable[[Any], None] | None = None) -> None:
        self.answers: list[Any] = []
        self.attachments: dict[object, Any] = {}
        self._on_answer = on_answer

    def answer(self, message: Any) -> None:
        self.answers.append(message)
        if self._on_answer is not None:
            self._on_answer(message)

    def on_gone(self, forget: Callable[[], None]) -> None:
        """The connections of these tests never end."""

    def close(self, reason: str) -> None:
        raise AssertionError(reason)

    @property
    def code(self) -> int | None:
        """Error code of an answered produce request, None while it waits."""
        if not self.answers:
            return None
        response: ProduceResponse = self.answers[0]
        return response.partitions[0].error_code


class Node:
    """One broker, and its side of the interface `Replication`."""

    def __init__(self, cluster: Cluster, broker_id: int, files: Files, directory: str) -> None:
        self.cluster = cluster
        self.broker_id = broker_id
        self.files = files
        self.directory = directory
        self.halted: list[Exception] = []
        self.start()

    def start(self) -> None:
        """Start the process of the broker, with the records that its disk has."""
        clock, log = self.cluster.clock, RecordingLogger()
        self.log = log
        self.epoch = self.cluster.next_zxid()
        self.disk = InlineDisk()
        self.purgatory = Purgatory(100)
        self.logs = log_manager(
            self.files,
            self.directory,
            self.disk,
            clock=clock,
            log=log,
            halt=self.halted.append,
        )
        self.logs.open_directory()
        self.replicas = ReplicaManager(
            self.logs,
            self.disk,
            self.purgatory,
            TopicConfig(),
            clock=clock,
            log=log,
            replication=self,
        )
        self.replicas.roles.identify(self.broker_id)
        self.replicas.roles.on_lifecycle(lifecycles.serving(self.epoch))
        self.source, self.source_epoch = -1, -1
        """Id and broker epoch of the leader."""
        self.fetcher = self._new_fetcher()
        self.apis = DataApis(
            self.replicas,
            self.cluster,  # type: ignore[arg-type]  # only its image is used
            self.purgatory,
            self.disk,
            None,  # no request has a transactional id
            arm_timer=lambda: None,
            clock=clock,
            max_fetch_bytes=1 << 20,
        )

    def kill(self) -> None:
        """End the process. Its files keep all data."""
        for log in self.logs.logs.values():
            log.abandon()
        self.logs.release()

    def hold_syncs(self) -> None:
        """Let no sync end before `disk.run_pending()`."""
        self.disk._immediate = False

    # ---- Replication ---------------------------------------------------------------------------

    def follow(self, replica: Replica) -> None:
        if self.source != replica.state.leader.leader_id:
            self.source = replica.state.leader.leader_id
            self.fetcher = self._new_fetcher()
        self.fetcher.add(replica)

    def _new_fetcher(self) -> ReplicaFetcher:
        return ReplicaFetcher(
            self.logs, clock=self.cluster.clock, log=self.log, on_ready=lambda: None
        )

    def unfollow(self, replica: Replica) -> None:
        self.fetcher.remove(replica.key)

    def on_brokers(self, brokers: Mapping[int, BrokerInfo]) -> None:
        """These brokers have no addresses."""

    def write_isr(self, replica: Replica, change: IsrChange) -> None:
        self.cluster.changes.append((self, replica, change))

    # ---- steps ---------------------------------------------------------------------------------

    def ask(self, wait_ms: int = 0) -> tuple[FetchRequest, Context] | None:
        """Send the next fetch to the leader, which may answer later; None if there is none."""
        leader = self.cluster.nodes[self.source]
        if self.source_epoch != leader.epoch:  # the connection to its former process has ended
            self.source_epoch = leader.epoch
            self.fetcher.on_connected()
        request = self.fetcher.next_request(self.broker_id, self.epoch)
        if request is None:
            return None
        context = Context()
        sent = request._replace(max_wait_ms=wait_ms)
        leader.apis.on_fetch(context, sent)
        return request, context

    def fetch(self, times: int = 1) -> FetchResponse | None:
        """Fetch from the leader and apply the answers; return the last one."""
        response: FetchResponse | None = None
        for _ in range(times):
            asked = self.ask()
            if asked is not None:
                (response,) = asked[1].answers
                self.fetcher.on_response(asked[0], response)
        return response

    def produce(self, *values: bytes, acks: int = -1, **batch: int) -> Context:
        context = Context()
        partition = ProducePartition(*KEY, encode(*values, **batch))
        self.apis.on_produce(context, ProduceRequest(None, acks, 1000, (partition,)))
        return context

    def consume(self, offset: int = 0) -> list[bytes]:
        """Return the records that consumers can read."""
        found = self.replicas.read(
            FetchPartition(*KEY, -1, offset, -1, -1, 1 << 20), 1 << 20, min_one_batch=True
        )
        assert found.error_code == 0, found
        return [] if found.slice is None else _values(b"".join(found.slice.read()), offset)

    def list_offset(self, timestamp_ms: int) -> tuple[int, int]:
        """Return error code and offset."""
        found = run_now(self.replicas.list_offset(ListOffsetsPartition(*KEY, -1, timestamp_ms)))
        return found.error_code, found.offset

    @property
    def replica(self) -> Replica:
        return self.replicas._replicas[KEY]

    @property
    def content(self) -> bytes:
        """All batches of the log."""
        log = self.replica.log
        found = log.read(log.log_start_offset, max_bytes=1 << 30, end_offset=log.log_end_offset)
        return b"".join(found.read())

    @property
    def values(self) -> list[bytes]:
        """All records of the log."""
        return _values(self.content, 0)


def _values(data: bytes, start_offset: int) -> list[bytes]:
    return [
        record.value or b""
        for position, _ in iter_headers(data)
        for record in decode_records(data, position, start_offset=start_offset)
    ]


class Cluster:
    """Brokers 1, 2, ..., and the metadata of one partition of which each has a replica."""

    def __init__(self, directory: Path, count: int = 3, **configs: str) -> None:
        self.clock = ManualClock()
        self.configs = {"min.insync.replicas": "1"}
        self.configs |= {name.replace("_", "."): value for name, value in configs.items()}
        self.changes: list[tuple[Node, Replica, IsrChange]] = []
        """The changes of the ISR that leaders want to write."""
        self._zxid = 0
        self.ids = tuple(range(1, count + 1))
        self.state = PartitionImage(self.ids, -1, 0, self.ids, 0, 1, 0)
        self.nodes = {
            each: Node(self, each, RealFiles(), str(directory / str(each))) for each in self.ids
        }
        self.dead: set[int] = set()

    def next_zxid(self) -> int:
        self._zxid += 1
        return self._zxid

    @property
    def image(self) -> MetadataImage:
        brokers = {
            each: BrokerInfo(each, "127.0.0.1", 1, None, node.epoch)
            for each, node in self.nodes.items()
            if each not in self.dead
        }
        topic = TopicImage(KEY.topic, TOPIC_ID, {0: self.state}, self.configs)
        return EMPTY_IMAGE._replace(brokers=brokers, topics={KEY.topic: topic})

    async def publish(self, *broker_ids: int) -> None:
        """Tell the given brokers, or all living ones, about the newest metadata."""
        for each in broker_ids or self.ids:
            if each not in self.dead:
                assert await self.nodes[each].replicas.roles.apply_image(self.image)

    async def elect(self, leader_id: int, *isr: int, tell: tuple[int, ...] = ()) -> Node:
        """Write a new leader epoch, and tell the brokers about it."""
        self._write(leader_id, self.state.leader_epoch + 1, isr or self.state.isr)
        await self.publish(*tell)
        return self.nodes[leader_id]

    def _write(self, leader_id: int, leader_epoch: int, isr: tuple[int, ...]) -> None:
        self.state = self.state._replace(
            leader_id=leader_id,
            leader_epoch=leader_epoch,
            isr=isr,
            partition_epoch=self.state.partition_epoch + 1,
            state_zxid=self.next_zxid(),
        )

    def write_isrs(self) -> None:
        """Write the wanted changes of the ISR; a change of an older state is ignored."""
        while self.changes:
            node, replica, change = self.changes.pop(0)
            if change.partition_epoch == self.state.partition_epoch:
                isr = node.replicas.isrs.to_write(replica, change)
                self._write(self.state.leader_id, self.state.leader_epoch, isr)
                node.replicas.isrs.on_written(replica, change, isr, self.state.partition_epoch)

    def kill(self, broker_id: int) -> None:
        self.nodes[broker_id].kill()
        self.dead.add(broker_id)

    def restart(self, broker_id: int) -> Node:
        """Start a killed broker. It knows no metadata yet."""
        self.nodes[broker_id].start()
        self.dead.discard(broker_id)
        return self.nodes[broker_id]
