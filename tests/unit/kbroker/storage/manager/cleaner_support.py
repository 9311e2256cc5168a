"""A broker's data side for the tests of its cleaner."""

from collections.abc import Callable

from duolog_protocol.broker.broker_messages import ProducePartition
from duolog_runtime.disk.executor import InlineDisk
from kbroker.storage.manager.log_cleaner import LogCleaner
from tests.unit.kbroker.replication.replica_support import ReplicaHost
from tests.unit.kbroker.storage.compaction_support import keyed


class CleanedHost(ReplicaHost):
    """A broker's data side with a cleaner whose thread and timers are run by hand."""

    def start(self) -> None:
        super().start()
        self.worker = InlineDisk(immediate=False)
        self.delays: list[tuple[float, Callable[[], None]]] = []
        self.cleaner = LogCleaner(
            self.logs,
            self.worker,
            self.replicas.high_watermarks,
            call_later=lambda delay, call: self.delays.append((delay, call)),
            clock=self.clock,
            log=self.log,
            max_bytes_per_second=1000,
        )

    def put(self, *pairs: tuple[bytes, bytes]) -> None:
        done = self.replicas.append(ProducePartition("t", 0, keyed(0, pairs)))
        assert done.error_code == 0, done

    def run_cleaner(self) -> float:
        """Run it until it has nothing to do; return the time that it paused."""
        paused = 0.0
        while self.worker.pending or self.delays:
            self.worker.run_pending()
            for delay, call in self.delays[:1]:
                paused += delay
                del self.delays[0]
                call()
        return paused
