"""End programs with work in progress in each ordinary way, on a healthy broker and both loops.

Nothing may be committed that was not handled, and nothing reported as sent may be missing. If the
program can clean up, its client must also deliver, commit, abort and leave its group within
seconds, and print no more tracebacks than the same program without a client.

A signal handler's exception can also interrupt asyncio itself, which then hangs. So a case fails
for its duration or its output only if that recurs.
"""

import argparse
import asyncio
import os
import random
import sys
import time
from collections import defaultdict
from contextlib import suppress
from typing import NamedTuple

import duolog
from duolog_cluster.testing import BlockingCluster
from tests.harness import ROOT
from tests.harness.waits import wait

from .ways import BLOCKING_WAYS, LOOPS, SIGNALS, WAYS
from .works import COUNT, WORKS

QUICK_SECONDS = 5
LIMIT_SECONDS = 30
NOISES = ("never awaited", "was destroyed", "Exception ignored")


class Ending(NamedTuple):
    said: dict[str, set[int]]
    errors: str
    seconds: float


class Judge:
    """Runs cases on one cluster."""

    def __init__(self, servers, admin, producer, rng):
        self._to = {"bootstrap_servers": servers}
        self._admin, self._producer, self._rng = admin, producer, rng
        self._usual_tracebacks = {}
        self.slow_count = 0

    async def _play(self, name, work, way, loop):
        pipe, said = asyncio.subprocess.PIPE, defaultdict(set)
        variables = {"ENDING_SERVERS": self._to["bootstrap_servers"], "ENDING_NAME": name}
        command = [sys.executable, "-m", "tests.faults.endings.ways", work, way, loop]
        child = await asyncio.create_subprocess_exec(
            *command, stdout=pipe, stderr=pipe, env=os.environ | variables, cwd=ROOT
        )
        errors, began = asyncio.create_task(child.stderr.read()), time.monotonic()
        with suppress(TimeoutError):
            async with asyncio.timeout(LIMIT_SECONDS):
                async for line in child.stdout:
                    what, number = line.decode().split()
                    said[what].add(int(number))
                    if what == "ready":
                        began = time.monotonic()
                    if what == "ready" and way in SIGNALS:
                        await wait(self._rng.uniform(0, 0.03))  # to hit another statement
                        child.send_signal(SIGNALS[way])
                await child.wait()
        if child.returncode is None:
            child.kill()
        return Ending(said, (await errors).decode(), time.monotonic() - began)

    async def _output(self, out):
        """Return the committed values of the output, and whether a transaction stays open."""
        settings = {"isolation_level": "read_committed", "auto_offset_reset": "earliest"}
        async with duolog.Consumer(out.topic, **self._to, **settings) as reader:
            for _ in range(10):  # the markers follow the response to the commit
                stable = (await reader.end_offsets(out))[out]
                if is_ended := stable == (await self._admin.list_offsets({out: -1}))[out].offset:
                    break
                await wait(0.2)
            stored = []
            while await reader.position(out) < stable:
                stored += (await reader.getmany(timeout_ms=100)).get(out, ())
        return [int(record.value) for record in stored], not is_ended

    async def _harms(self, name, work, said, cleans_up):
        """Yield what the end has done to the data."""
        stored, is_open = await self._output(duolog.TopicPartition(f"{name}.out", 0))
        buffered = range(max(said["buffered"], default=-1) + 1) if cleans_up else ()
        promised = said["sent"].union(buffered)
        if lost := promised - set(stored):
            yield f"{len(lost)} records are lost"
        if len(stored) != len(set(stored)):
            yield "records are stored twice"
        if cleans_up and is_open:
            yield "a transaction stays open"
        if work.endswith("open_transaction") and set(stored) - said["sent"]:
            yield "half a transaction is committed"

        if work == "share" and cleans_up:
            async with duolog.ShareConsumer(name, **self._to, group_id=name) as successor:
                again = {x.offset for _ in range(3) for x in await successor.poll(400)}
            if again != set(range(10)) - said["handled"]:
                yield f"{sorted(said['handled'])} were accepted, and {sorted(again)} came again"
        elif work != "share" and (said["handled"] or "exactly_once" in work):
            offsets = await self._admin.list_consumer_group_offsets(name)
            offset = sum(each.offset for each in offsets.values())
            done = len(stored) if "exactly_once" in work else len(said["handled"])
            may_repeat = 0 if "exactly_once" in work else 1
            if offset > done or (cleans_up and offset < done - may_repeat):
                yield f"{done} records were handled, and {offset} committed"
            (group,) = await self._admin.describe_consumer_groups([name])
            if cleans_up and group.members:
                yield "the consumer has not left its group"

    async def _noise(self, work, way, loop, errors):
        control = "blocking_no_client" if work.startswith("blocking") else "no_client"
        count = errors.count("Traceback")
        if count and (control, way, loop) not in self._usual_tracebacks:
            usual = (await self._play("", control, way, loop)).errors
            self._usual_tracebacks[control, way, loop] = usual.count("Traceback")
        has_more = count > self._usual_tracebacks.get((control, way, loop), 0)
        return has_more or any(each in errors for each in NOISES)

    async def problems(self, work, way, loop, *, may_repeat=True):
        """Run one case, and return what has gone wrong."""
        name = f"{work}-{way}-{self._rng.getrandbits(32)}"
        await self._admin.create_topics([name, f"{name}.out"])
        for number in range(10 if work == "share" else COUNT):
            await self._producer.send(name, b"%d" % number)
        await self._producer.flush()
        if work == "share":
            await self._admin.alter_group_configs({name: {"share.auto.offset.reset": "earliest"}})

        said, errors, seconds = await self._play(name, work, way, loop)
        is_slow = seconds > QUICK_SECONDS
        self.slow_count += is_slow
        is_cut_off = way == "sigterm" or (way == "daemon_thread" and "blocking" not in work)
        has_hung = seconds > LIMIT_SECONDS / 2 and way == "sigterm_exits"
        harms = [x async for x in self._harms(name, work, said, not (is_cut_off or has_hung))]
        await self._admin.delete_topics([name, f"{name}.out"])

        is_noisy = await self._noise(work, way, loop, errors)
        if harms or not (is_slow or is_noisy or "ready" not in said):
            return harms
        problem = f"the end took {seconds:.0f} s, with this output:\n{errors[-2_000:]}"
        if not may_repeat:
            return [problem]
        print(f"{work} {way} {loop} is repeated, because {problem}", flush=True)
        return await self.problems(work, way, loop, may_repeat=False)


async def check(servers, cases, jobs, rng):
    remaining, failures = iter(cases), []

    async def work(judge):
        for case in remaining:
            if problems := await judge.problems(*case):
                failures.append(case)
                print(f"FAILED: {' '.join(case)}: {'; '.join(problems)}", flush=True)

    to = {"bootstrap_servers": servers}
    async with duolog.Admin(**to) as admin, duolog.Producer(**to) as producer:
        judge = Judge(servers, admin, producer, rng)
        await asyncio.gather(*[work(judge) for _ in range(jobs)])
    print(f"{judge.slow_count} endings took over {QUICK_SECONDS} s")
    print(f"{len(cases) - len(failures)} passed, {len(failures)} failed")
    return bool(failures)


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--works", nargs="+", choices=WORKS, default=WORKS)
    parser.add_argument("--ways", nargs="+", choices=WAYS, default=WAYS)
    parser.add_argument("--loops", nargs="+", choices=LOOPS, default=LOOPS)
    parser.add_argument("--times", type=int, default=1, help="runs of each case")
    parser.add_argument("--sample", type=int, help="run only this many cases")
    parser.add_argument("--seed", type=int, default=0, help="of the sample and the signals' times")
    parser.add_argument("--jobs", type=int, default=4, help="cases at a time")
    options = parser.parse_args()

    rng, cases = random.Random(options.seed), []
    for work in options.works:
        is_blocking = work.startswith("blocking")  # those clients have their own loop
        ways = [way for way in (BLOCKING_WAYS if is_blocking else WAYS) if way in options.ways]
        loops = LOOPS[:1] if is_blocking else options.loops
        cases += [(work, way, loop) for way in ways for loop in loops] * options.times
    if options.sample is not None:
        cases = rng.sample(cases, options.sample)
    with BlockingCluster(isolated=True) as cluster:
        return asyncio.run(check(cluster.bootstrap_servers, cases, options.jobs, rng))


if __name__ == "__main__":
    sys.exit(main())
