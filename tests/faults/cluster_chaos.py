"""Run three brokers and three zkservers under load and faults, and check the recorded history.

    python -m tests.faults.cluster_chaos --minutes 10
    python -m tests.faults.cluster_chaos --minutes 0                 # no random faults
    python -m tests.faults.cluster_chaos --minutes 0 --plant loss    # a fault that must be found
    python -m tests.faults.cluster_chaos --minutes 5 --secure        # TLS, SASL and ACLs
    python -m tests.faults.cluster_chaos --minutes 5 --combined      # three of `duolog server`

Each round has a new cluster with one topic for each durability. Idempotent producers of duolog and
confluent-kafka write, and consumer groups read and commit. First the controller and one zkserver
are killed, suspended and isolated, one fault at a time, and the disk of one broker is filled. Then
`nemesis.Nemesis` injects random faults, which overlap; brokers also get older copies of their
directories, full disks and flipped bits. Full disks need root. The round fails unless:

- during each of the first faults, the groups commit new records of every producer and partition;
- every producer gets acknowledgements during the random faults, and in the end for all records;
- all ISRs become complete, and the groups commit all records;
- no partition has two owners in a group whose members come and go, with both protocols;
- a share group finishes all records of one topic, with the checks of `tests.checkers.share_ledger`;
- the checks of `broker_history` pass, and find faults that are planted in the history;
- every record that a consumer has received is still at its offset, and every commit is stored;
- the files of all replicas are equal below the high watermark, and those of `__consumer_offsets`,
  which is compacted, have the same state;
- no server has ended by itself, logged an unhandled error, or refused a truncation.

A killed process loses nothing that is in the page cache. The simulator tests power failures.
"""

import argparse
import asyncio
import logging
import os
import random
import re
import shutil
import signal
import sys
import tempfile
import traceback
from collections import Counter
from collections.abc import Callable
from contextlib import AsyncExitStack, nullcontext
from math import ceil
from pathlib import Path
from typing import Final

from confluent_kafka import KafkaException

from duolog import Admin, Consumer, NewTopic, Producer, TopicPartition
from duolog.client_config import arguments_of
from duolog.values import OffsetSpec
from duolog_cluster.security.files import SecurityFiles
from duolog_protocol.errors import Error
from duolog_runtime.daemon.tasks import first_of
from kbroker.storage.directory.text_files import HIGH_WATERMARK_FILE, RECOVERY_POINT_FILE
from tests.checkers.broker_faults import RECORD_FAULTS, missed_faults
from tests.checkers.broker_history import Commit, Delivery, History, LogRead, check
from tests.harness.clusters import SIZE, BrokerCluster, Kbroker
from tests.harness.ensembles import Zkserver
from tests.harness.processes import StartError
from tests.harness.servers import free_places
from tests.harness.waits import until, wait
from tests.sim.violation import Violation

from .broker_clients import read_log, stop_client
from .broker_files import BrokerFiles
from .cluster_clients import (
    REQUEST_MS,
    SESSION_MS,
    ConfluentProducer,
    NativeGroup,
    Pauses,
    SteadyWriter,
    create_user,
)
from .cluster_network import ClusterNetwork, listener_flags
from .cluster_replicas import differences, read_replica
from .combined_cluster import combine
from .commit_log import OFFSETS, CommitLog
from .nemesis import Nemesis
from .owner_clients import FLAGS as OWNER_FLAGS
from .owner_clients import ChangingGroup
from .share_clients import FLAGS as SHARE_FLAGS
from .share_clients import ShareWorkers
from .small_disks import SmallDisks, may_mount

ROUND_S: Final = 60.0
HEAL_S: Final = 60.0
"""Time limit of each step before and after the faults."""
PAUSE_S: Final = (0.3, 2.5)
FIRST_FAULTS: Final = ("kill", "suspend", "partition")
TOPICS: Final = ("fsync", "replicated")
"""Each topic has the name of its durability."""
PRODUCERS: Final = ("duolog", "confluent")
PARTITIONS: Final = 3
IDLE_GROUP: Final = "idle"
"""A group that commits only before the faults, so that each new coordinator must load it."""
IDLE_PARTITION: Final = TopicPartition(TOPICS[0], 0)
FLAGS: Final = (
    "--min-insync-replicas",
    "2",
    "--offsets-topic-num-partitions",
    str(PARTITIONS),
    "--log-segment-bytes",
    "32768",
    "--log-flush-offset-checkpoint-interval-ms",
    "2000",
    "--group-min-session-timeout-ms",
    str(SESSION_MS),
    *OWNER_FLAGS,
    *SHARE_FLAGS,
    # The longer faults must exceed these timeouts.
    "--broker-session-timeout-ms",
    "1500",
    "--replica-lag-time-max-ms",
    "2000",
    "--zookeeper-session-timeout-ms",
    "4000",
)
SECURE_FLAGS: Final = (
    "--listener-security-protocol-map",
    "CLIENTS:SASL_SSL,BROKERS:SASL_SSL",
    "--connections-max-reauth-ms",
    "5000",
)
EVENTS: Final = re.compile(
    r'"(controller_elected|leaders_elected|isr_changed|replica_truncated|session_expired'
    r'|directory_outdated|disk_full|log_compacted|log_damaged|replica_repaired)"'
)
"""Log events that show the effect of the faults."""
ERRORS: Final = re.compile("(?m)^.*(Traceback|AssertionError|request_failed|truncation_refused)")
PLANTS: Final = {
    "loss": "was acknowledged at offset",
    "divergence": "the replicas differ",
    "exit": "ended without being killed",
}
"""Planted fault -> words of the violation that it must cause."""


def leader_ids(broker: Kbroker, topics: tuple[str, ...]) -> list[int]:
    """Return the leader of each partition, as a broker knows it. Raises StartError."""
    if (found := broker.metadata(topics)) is None:
        raise broker.problem("does not answer")
    return [each.leader_id for each in found.partitions]


class Round:
    """One cluster with its clients and faults."""

    def __init__(
        self,
        directory: Path,
        rng: random.Random,
        plant: str | None,
        secure: bool,
        combined: bool = False,
    ) -> None:
        self.counts: Counter[str] = Counter()
        self.full_disk_pause_s = 0.0
        """Longest pause of the acknowledgements while one disk was full."""
        self._rng = rng
        self._plant = plant
        places = free_places(2 * SIZE)
        self._network = network = ClusterNetwork(places[:SIZE], places[SIZE:])
        self._cluster = cluster = BrokerCluster(
            directory, places, network.seen_by, lambda place: [*FLAGS, *listener_flags(place)]
        )
        network.servers = combine(cluster) if combined else cluster.servers
        network.store_members(Zkserver, directory)
        self._settings = {"bootstrap.servers": cluster.bootstrap_servers}
        """Settings of the administrator."""
        self._is_secure = secure
        if secure:
            self._secure(SecurityFiles(directory / "security"))
        ids = [each.server_id for each in cluster.brokers]
        self._disks = SmallDisks(directory, ids, "broker") if may_mount() else None
        self._files = BrokerFiles(cluster.brokers, cluster.wait_until_in_sync)
        self._nemesis = Nemesis(
            cluster.servers, network, self._disks, rng, pause_s=PAUSE_S, files=self._files
        )
        self._writers: list[SteadyWriter] = []
        self._groups = [NativeGroup(topic, PARTITIONS) for topic in TOPICS]
        self._changing = ChangingGroup(TOPICS[1], PARTITIONS, rng.getrandbits(32))
        self._queue = ShareWorkers(TOPICS[0], PARTITIONS, rng.getrandbits(32))
        self._history = History()
        self._commit_log = CommitLog(PARTITIONS)
        self._high_watermarks: dict[str, int] = {}

    def _secure(self, files: SecurityFiles) -> None:
        files.create()
        self._settings |= files.admin_settings()
        for each in self._cluster.ensemble.servers:
            each.more_flags = ["--config", files.zkserver_config]
        for each in self._cluster.brokers:
            each.more_flags = ["--config", files.kbroker_config, *SECURE_FLAGS]
            each.login = files.admin_arguments()

    def run(self, seconds: float) -> None:
        """Inject faults for the given time, and check. Raises Violation."""
        with self._disks or nullcontext():
            self._run_and_check(seconds)

    def _run_servers(self, seconds: float) -> None:
        with self._network, self._cluster:
            try:
                asyncio.run(self._work(seconds))
                if self._plant == "loss":
                    self._lose_records()
                self._cluster.wait_until_in_sync()
                asyncio.run(asyncio.wait_for(self._read_logs(), HEAL_S))
                self._cluster.wait_until_in_sync()  # the reads may have found damage
                if self._plant == "exit":
                    self._cluster.brokers[0].stop()
            finally:
                self._nemesis.look_for_deaths()

    def _run_and_check(self, seconds: float) -> None:
        try:
            self._run_servers(seconds)
        except (StartError, Violation) as error:
            found = [str(error)]
        except Error, KafkaException, TimeoutError:
            found = [f"a client has failed: {traceback.format_exc()}"]
        else:
            self.counts["flipped bits undone"] += self._files.undo_flips()
            if self._plant == "divergence":
                self._change_a_replica()
            found = check(self._history) + self._check_records()
        found = self._nemesis.deaths + self._check_server_logs() + found
        if found:
            raise Violation("\n".join(found[:10]))
        if missed := missed_faults([self._history], self._rng, RECORD_FAULTS):
            raise Violation(f"planted faults were not found: {missed}")

    # ---- clients and faults --------------------------------------------------------------------

    async def _work(self, seconds: float) -> None:
        async with Admin(**arguments_of(self._settings)) as admin:
            await admin.create_topics(
                NewTopic(name, PARTITIONS, SIZE, topic_configs={"durability": name})
                for name in TOPICS
            )
            await admin.alter_consumer_group_offsets(IDLE_GROUP, {IDLE_PARTITION: 1})
            await self._queue.create(admin)
        user = (
            await create_user(self._settings, (*TOPICS, self._changing.name, self._queue.name))
            if self._is_secure
            else self._settings
        )
        native = Producer(**arguments_of(user), request_timeout_ms=REQUEST_MS)
        confluent = ConfluentProducer(user)
        members = {group.new_member(user): group for group in self._groups for _ in range(2)}
        workers = [self._queue.new_member(user) for _ in range(PARTITIONS + 1)]
        self._writers = [
            SteadyWriter(name, producer, topic, PARTITIONS)
            for name, producer in zip(PRODUCERS, (native, confluent), strict=True)
            for topic in TOPICS
        ]
        try:
            async with AsyncExitStack() as stack, asyncio.TaskGroup() as tasks:
                for client in (native, *members, *workers):
                    await client.start(timeout=HEAL_S)
                    stack.push_async_callback(stop_client, client)
                endless = [group.read_and_commit(member) for member, group in members.items()]
                endless += [group.reread(user) for group in self._groups]
                endless.append(self._changing.work(user))
                endless.append(self._commit_log.follow(self._settings))
                endless += map(self._queue.work, workers)
                background = [tasks.create_task(each) for each in (*endless, confluent.poll())]
                await self._write_during_faults(tasks, seconds)
                await self._changing.check(HEAL_S)
                self.counts += self._changing.counts
                await self._queue.check(self._settings, HEAL_S)
                self.counts.update({f"share: {k}": n for k, n in self._queue.ledger.marks.items()})
                for each in background:
                    each.cancel()
        except ExceptionGroup as group:
            raise first_of(group) from None

    async def _write_during_faults(self, tasks: asyncio.TaskGroup, seconds: float) -> None:
        stop = asyncio.Event()
        writing = [tasks.create_task(each.write(stop)) for each in self._writers]
        await self._until("first commits", lambda: all(e.committed_count for e in self._groups))
        for kind in self._rng.sample(FIRST_FAULTS, len(FIRST_FAULTS)):
            await self._survive(kind)
        if self._disks is not None:
            await self._survive_full_disk(tasks, self._disks)
        before = [each.done_count for each in self._writers]
        try:
            await asyncio.to_thread(self._nemesis.run, seconds, lambda: not stop.is_set())
        finally:
            stop.set()
        self.counts += self._nemesis.counts
        for writer, count in zip(self._writers, before, strict=True):
            self.counts["acknowledged during random faults"] += writer.done_count - count
            # The faults of a short round can follow each other without a gap.
            if seconds >= ROUND_S / 2 and writer.done_count - count < (writer.number - count) / 4:
                raise Violation(f"too little progress during the faults: {self._progress()}")
        await self._until("last acknowledgements", lambda: all(e.done() for e in writing))
        for writer in self._writers:
            if writer.errors:
                raise Violation(f"{writer.name} failed in {writer.topic}: {writer.errors[0]!r}")
        self.counts["records"] = total = sum(each.number for each in self._writers)
        await self._until(
            "last commits", lambda: sum(each.committed_count for each in self._groups) >= total
        )

    async def _survive(self, kind: str) -> None:
        """Require progress of all clients while the controller and a zkserver have a fault."""
        cluster = self._cluster
        await asyncio.to_thread(cluster.ensemble.wait_until_serving)
        await asyncio.to_thread(cluster.wait_until_in_sync)
        for victim in (cluster.controller(), self._rng.choice(cluster.ensemble.servers)):
            if victim in cluster.servers:  # otherwise the zkserver is part of a broker
                self._nemesis.begin(kind, victim)
        await wait(0.1)  # the proxies may still deliver some data
        await self._until_new_records_are_committed(f"during the fault {kind!r}")
        self._nemesis.end_all()

    async def _survive_full_disk(self, tasks: asyncio.TaskGroup, disks: SmallDisks) -> None:
        """Fill the disk of a leader until the others have taken over, and measure the pause."""
        await asyncio.to_thread(self._cluster.wait_until_in_sync)
        controller = self._cluster.controller()
        victim_id = self._rng.choice(leader_ids(controller, TOPICS))
        pauses = Pauses(self._writers)
        measuring = tasks.create_task(pauses.measure())
        disks.fill(victim_id, keep_bytes=0)
        self.counts["fill"] += 1
        await self._until(
            "new leaders for a full disk",
            lambda: victim_id not in leader_ids(controller, TOPICS),
        )
        await self._until_new_records_are_committed("with a full disk")
        measuring.cancel()
        self.full_disk_pause_s = pauses.longest_s
        disks.free(victim_id)
        await asyncio.to_thread(self._cluster.wait_until_in_sync)

    async def _until_new_records_are_committed(self, when: str) -> None:
        # Each writer has its own target, because a blocked one falls behind the others for good.
        numbers = {
            topic: {writer.name: writer.number for writer in self._writers if writer.topic == topic}
            for topic in TOPICS
        }
        await self._until(
            f"commits of new records {when}",
            lambda: all(group.has_committed_after(numbers[group.topic]) for group in self._groups),
        )

    async def _until(self, what: str, is_done: Callable[[], bool]) -> None:
        def late() -> Violation:
            return Violation(f"the {what} are missing after {HEAL_S:g} s: {self._progress()}")

        await until(is_done, HEAL_S, late, pause_s=0.05)

    def _progress(self) -> str:
        lines = [f"{e.name} in {e.topic}: {e.done_count} of {e.number}" for e in self._writers]
        lines += [f"group {each.name}: {dict(each.floors)}" for each in self._groups]
        for broker in self._cluster.brokers:
            if found := broker.metadata():
                states = [(each.leader_id, each.isr) for each in found.partitions]
                lines.append(f"broker {broker.server_id}: leaders and ISRs {states}")
        return "\n  ".join(["", *lines])

    # ---- checks --------------------------------------------------------------------------------

    async def _read_logs(self) -> None:
        """Complete the history with the records and the committed offsets that exist now."""
        history = self._history
        async with (
            Admin(**arguments_of(self._settings)) as admin,
            Consumer(**arguments_of(self._settings), fetch_max_wait_ms=50) as consumer,
        ):
            for group in self._groups:
                writers = [each for each in self._writers if each.topic == group.topic]
                for number, committed in (await group.look_up(admin)).items():
                    name = f"{group.topic}-{number}"
                    sent = [each for writer in writers for each in writer.sent[number]]
                    end, stored = await read_log(consumer, group.topic, number, 0)
                    history.logs.append(LogRead(name, 0, end, sent, stored, {}))
                    delivered = frozenset(each.offset for each in group.received[number])
                    history.deliveries.append(
                        Delivery(group.name, name, committed, frozenset(range(end)), delivered)
                    )
                history.commits += group.commits
            idle = await admin.list_consumer_group_offsets(IDLE_GROUP)
            offset = idle[IDLE_PARTITION].offset if idle else -1
            history.commits.append(Commit(IDLE_GROUP, f"{IDLE_PARTITION.topic}-0", offset, 1))
            await self._commit_log.read_rest(consumer)
            stored_commits = self._commit_log.commits()
            history.commits += stored_commits
            latest = {
                TopicPartition(topic, number): OffsetSpec.LATEST
                for topic in (*TOPICS, OFFSETS)
                for number in range(PARTITIONS)
            }
            for (topic, number), found in (await admin.list_offsets(latest)).items():
                self._high_watermarks[f"{topic}-{number}"] = found.offset
        self.counts["commits"] = len(stored_commits)

    def _check_records(self) -> list[str]:
        """Compare the logs with the records and commits of consumers, and with each other."""
        found = []
        stored = {log.name: log.stored for log in self._history.logs}
        for group in self._groups:
            found += [f"{each} is not stored" for each in self._commit_log.lacks(group.commits)]
            for number, received in group.received.items():
                name = f"{group.topic}-{number}"
                if gone := received.difference(stored[name]):
                    found.append(f"{name}: a consumer received {min(gone)}, which is not stored")
        self.counts["commits compacted unseen"] = self._commit_log.unseen_count
        for name, end in self._high_watermarks.items():
            replicas = {
                each.server_id: read_replica(each.log_directory / name, end)
                for each in self._cluster.brokers
            }
            different = differences(replicas, end, is_compacted=name.startswith(OFFSETS))
            found += [f"{name}: {each}" for each in different]
        return found

    def _check_server_logs(self) -> list[str]:
        found = []
        for log in [each.log for each in self._cluster.servers if each.log.exists()]:
            text = log.read_text(errors="replace")
            self.counts.update(EVENTS.findall(text))
            if error := ERRORS.search(text):
                found.append(f"{log}: {text[error.start() :][:3000]}")
        return found

    # ---- planted faults ------------------------------------------------------------------------

    def _lose_records(self) -> None:
        """Restart all brokers without the end of one partition and without checkpoints."""
        for broker in self._cluster.brokers:
            broker.kill()
        for broker in self._cluster.brokers:
            first, *others = sorted(broker.log_directory.glob("fsync-0/*.log"))
            os.truncate(first, first.stat().st_size // 2)
            checkpoints = [
                broker.log_directory / e for e in (RECOVERY_POINT_FILE, HIGH_WATERMARK_FILE)
            ]
            for each in (*others, *checkpoints):
                each.unlink(missing_ok=True)
            broker.start()

    def _change_a_replica(self) -> None:
        segment = min(self._cluster.brokers[0].log_directory.glob("replicated-0/*.log"))
        segment.write_bytes(segment.read_bytes().replace(b"duolog", b"DUOLOG", 1))


def main() -> int:
    """Run the rounds and return the exit status."""
    options = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    options.add_argument("--minutes", type=float, default=10, help="total time of random faults")
    options.add_argument("--seed", type=int, default=random.SystemRandom().getrandbits(32))
    options.add_argument("--plant", choices=PLANTS, help="plant a fault, which must be found")
    form = options.add_mutually_exclusive_group()
    form.add_argument("--combined", action="store_true", help="one process for two servers")
    form.add_argument("--secure", action="store_true", help="secure all servers and clients")
    found = options.parse_args()
    # Exit normally on SIGTERM, so that the servers are killed.
    signal.signal(signal.SIGTERM, lambda number, _frame: sys.exit(128 + number))
    logging.getLogger("duolog").setLevel(logging.ERROR)  # lost connections are expected
    rounds = max(ceil(60 * found.minutes / ROUND_S), 1)
    minutes = found.minutes / rounds
    totals: Counter[str] = Counter()
    pause_s = 0.0
    for seed in range(found.seed, found.seed + rounds):
        directory = Path(tempfile.mkdtemp(prefix="cluster-chaos-"))
        print(f"round with --seed {seed} --minutes {minutes:g} in {directory}", flush=True)
        current = Round(directory, random.Random(seed), found.plant, found.secure, found.combined)
        try:
            current.run(60 * minutes)
        except Violation as violation:
            if found.plant and PLANTS[found.plant] in str(violation):
                print(f"the planted fault was found: {violation}")
                shutil.rmtree(directory)
                return 0
            print(f"VIOLATION {violation}\nkept: {directory}")
            return 1
        totals += current.counts
        pause_s = max(pause_s, current.full_disk_pause_s)
        shutil.rmtree(directory)
    print(f"{rounds} rounds, 0 violations: {dict(totals)}")
    if may_mount():
        print(f"with one full disk of {SIZE}, writes paused for at most {pause_s:.1f} s")
    else:
        print("no disk was filled: that needs root")
    if found.plant:
        print("the planted fault was NOT found")
    return 1 if found.plant else 0


if __name__ == "__main__":
    sys.exit(main())
