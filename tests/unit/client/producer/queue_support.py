"""A `JobQueue` with one partition, for the tests of the queue and of its gate."""

from types import SimpleNamespace

from duolog.consumer.pure.fetch_positions import PartitionPosition
from duolog.consumer.pure.job_queue import JobQueue, QueueSettings
from duolog.consumer.pure.retry_gate import RetryGate

NO_JITTER = SimpleNamespace(uniform=lambda low, high: 1)


def record(offset, key, value=None, headers=()):
    return SimpleNamespace(offset=offset, key=key, value=value, headers=headers)


def job_queue(order="key", max_records=10, max_bytes=10**9, concurrency=99, **settings):
    """The first retry follows after 100 ms."""
    gate = RetryGate(concurrency, 100, 10_000, NO_JITTER)
    return JobQueue(QueueSettings(order, max_records, max_bytes, **settings), gate)


class Partition:
    """A queue with one record for each letter, which is its key; a dot has no key."""

    def __init__(self, letters, order="key", first=0, **settings):
        self.queue, self.state = job_queue(order, **settings), PartitionPosition("t", 0)
        self.gate = self.queue.gate
        self.jobs = {}
        self.add(letters, first)
        self.backlog = self.queue.backlogs["t", 0]

    def add(self, letters, first):
        keys = [None if each == "." else each.encode() for each in letters]
        self.queue.add(self.state, [record(*each) for each in enumerate(keys, first)])

    def batches(self, count=99):
        """Start the jobs that may start, and return the offsets of each."""
        batches = []
        while len(batches) < count and (job := self.queue.start_next()):
            batches.append([each.record.offset for each in job.records])
            self.jobs[batches[-1][0]] = job
        return batches

    def start(self, count=99):
        """Start the jobs that may start, and return the first offset of each."""
        return [each[0] for each in self.batches(count)]

    def end(self, *offsets):
        for each in offsets:
            self.queue.on_succeeded(self.jobs.pop(each))

    def fail(self, *offsets, is_outage=False):
        """Return the names of the verdicts."""
        return [self.queue.on_failed(self.jobs[each], is_outage).name for each in offsets]

    def committable(self):
        return self.state.progress.committable(99)
