"""Run random programs on kbroker and Apache Kafka, and compare the responses."""

from __future__ import annotations

import argparse
import asyncio
import gc
import itertools
import logging
import shutil
import signal
import sys
import tempfile
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from pathlib import Path

import uvloop

from tests.harness.downloads import NotRunError
from tests.harness.processes import StartError

from . import faults
from .comparison import Comparison, Verdict
from .known import GUIDE, missing_rows
from .programs import SUBJECTS, VERSIONS, program
from .servers import CURRENT, OLD, start_kafka, start_kbroker
from .side import Side
from .steps import READ

CONCURRENT_PROGRAMS = 16
SHRUNK_PROGRAMS = 8
SHOWN_STEPS = 15
MEMORY = Path("/dev/shm")


def _arguments() -> argparse.Namespace:
    parser = argparse.ArgumentParser(prog="python -m tests.oracle.kafka", description=__doc__)
    add = parser.add_argument
    add("--requests", type=int, default=200_000, help="minimum number of compared requests")
    add("--seed", type=int, default=1)
    add("--program", type=int, nargs="+", help="run only the programs with these numbers")
    add("--subject", choices=sorted(set(SUBJECTS)), default="", help="of all programs")
    add("--acls", action="store_true", help="use SASL, random principals and random ACLs")
    add("--shrink", type=float, default=30, metavar="SECONDS", help="time limit for shrinking")
    add("--checkout", type=Path, help="test the kbroker of another checkout, which has a .venv")
    add("--faults", action="store_true", help="expect the faults of release 0.2.0 in --checkout")
    add("--serve", action="store_true", help="only start both Kafkas, for runs with --kafka")
    add("--kafka", type=int, nargs=2, metavar="PORT", help="use the Kafkas of --serve")
    return parser.parse_args()


async def _compare(arguments: argparse.Namespace, ports: list[int]) -> Verdict:
    sides = [Side(port, is_kafka=at > 0, is_secure=arguments.acls) for at, port in enumerate(ports)]
    await asyncio.gather(*[each.prepare() for each in sides])
    comparison, total = Comparison(*sides), Verdict()
    every = range(faults.PROGRAMS) if arguments.faults else itertools.count()
    numbers = iter(arguments.program or every)
    served = await sides[0].largest_versions() if arguments.faults else None

    async def work() -> None:
        for number in numbers:
            if total.compared.total() >= arguments.requests:
                return
            made = program(arguments.seed, number, arguments.acls, arguments.subject, served)
            verdict = await comparison.run(made, repeats=not arguments.faults)
            for kind in () if arguments.faults else verdict.unlisted.keys() - total.unlisted.keys():
                print(f"program {number}: {kind}", flush=True)
            total.add(verdict)
            if number % 50 == 49:
                print(f"{total.compared.total()} requests so far", flush=True)

    await asyncio.gather(*[work() for _ in range(CONCURRENT_PROGRAMS)])
    if not arguments.faults:
        await _report(arguments, comparison, total)
    for each in sides:
        each.close()
    return total


async def _report(arguments: argparse.Namespace, comparison: Comparison, total: Verdict) -> None:
    _print_counts(total)
    for kind, count in comparison.repeated.items():
        print(f"{count:7} times, Kafka agreed only in a slower run: {kind}")
    kinds = list(total.unlisted)[:SHRUNK_PROGRAMS] if arguments.shrink else []
    shrunk = [comparison.shrink(*total.unlisted[each], arguments.shrink) for each in kinds]
    total.unlisted.update(zip(kinds, await asyncio.gather(*shrunk), strict=True))
    for kind, (failed, difference) in sorted(total.unlisted.items()):
        print(f"\nDIFFERENT: {kind}; repeat with --program {failed.number}")
        for step in failed.steps if len(failed.steps) <= SHOWN_STEPS else [difference.step]:
            print(f"  {'>' if step is difference.step else ' '} {step}")
        print(f"  = {difference}")


def _print_counts(total: Verdict) -> None:
    print(f"{'API':30}{'requests':>8} {'with an error':>13}  by version")
    for api, versions in (VERSIONS | {READ: [0]}).items():
        counts = [total.compared[api, each] for each in versions]
        share = total.refused[api] / max(sum(counts), 1)
        print(f"{api:30}{sum(counts):8} {share:13.0%} ", *counts)
    for subject, count in total.listed.most_common():
        print(f"{count:7} requests with the listed difference: {subject}")


def _run(arguments: argparse.Namespace, stack: ExitStack) -> bool:
    started = time.monotonic()
    has_room = MEMORY.is_dir() and shutil.disk_usage(MEMORY).free > 1 << 30
    temporary = tempfile.TemporaryDirectory(dir=MEMORY if has_room else None)
    directory = Path(stack.enter_context(temporary))
    with ThreadPoolExecutor() as pool:
        kafkas = arguments.kafka or list(
            pool.map(
                lambda each: start_kafka(stack, directory, each, arguments.acls), (CURRENT, OLD)
            )
        )
    if arguments.serve:
        print("Until Ctrl-C, other runs can use: --kafka", *kafkas, flush=True)
        signal.pause()
    port, broker = start_kbroker(stack, directory, arguments.checkout, arguments.acls)
    try:
        total = uvloop.run(_compare(arguments, [port, *kafkas]))
    finally:
        if errors := broker.log.read_text():
            print(f"\nkbroker has logged errors:\n{errors[-3000:]}")
    if arguments.faults:
        return faults.report(total)
    pairs = [(api, version) for api, versions in VERSIONS.items() for version in versions]
    print(
        f"\n{total.compared.total()} requests compared (target {arguments.requests}) in "
        f"{time.monotonic() - started:.0f} s; {sum(each in total.compared for each in pairs)} of "
        f"{len(pairs)} API versions; {len(total.unlisted)} kinds of unlisted differences (target 0)"
    )
    return not total.unlisted and not errors


def main() -> int | str:
    arguments = _arguments()
    if missing := missing_rows(GUIDE.read_text()):
        return f"{GUIDE.name} needs a row with a reason for each of {sorted(missing)}"
    logging.disable()  # of the client libraries
    gc.set_threshold(100_000)  # transcripts are many objects without cycles
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    try:
        with ExitStack() as stack:
            return 0 if _run(arguments, stack) else 1
    except (NotRunError, StartError) as error:
        return f"a server did not start (Kafka needs Java 17 and Maven): {error}"
    except KeyboardInterrupt:
        return "interrupted"


if __name__ == "__main__":
    sys.exit(main())
