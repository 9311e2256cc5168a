"""Run random programs on kbroker and Apache Kafka, and compare the responses."""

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
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from functools import partial
from pathlib import Path

import uvloop

from tests.harness.downloads import NotRunError
from tests.harness.processes import StartError
from tests.harness.servers import ServerGroup

from . import faults
from .cluster_programs import STATES, cluster_program, story_of
from .cluster_side import ClusterSide
from .comparison import Comparison, Verdict
from .known import GUIDE, missing_rows
from .programs import SUBJECTS, VERSIONS, Program, program
from .servers import CURRENT, OLD, start_kafka, start_kafkas, start_kbroker, start_kbrokers
from .share_comparison import compare_shares
from .side import Side
from .steps import READ

CONCURRENT_PROGRAMS = 16
CONCURRENT_CLUSTER_PROGRAMS = 12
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
    add("--cluster", action="store_true", help="use three brokers on each side, and stop some")
    add("--shares", action="store_true", help="run real share consumers on three brokers instead")
    add("--shrink", type=float, default=30, metavar="SECONDS", help="time limit for shrinking")
    add("--checkout", type=Path, help="test the kbroker of another checkout, which has a .venv")
    add("--faults", action="store_true", help="expect the faults of release 0.2.0 in --checkout")
    add("--serve", action="store_true", help="only start both Kafkas, for runs with --kafka")
    add("--kafka", type=int, nargs=2, metavar="PORT", help="use the Kafkas of --serve")
    arguments = parser.parse_args()
    if arguments.cluster or arguments.shares:
        for name in ("acls", "faults", "serve", "kafka", "subject"):
            if getattr(arguments, name):
                parser.error(f"--{name} works only without --cluster and --shares")
    return arguments


async def _compare(arguments: argparse.Namespace, ports: list[int]) -> Verdict:
    sides = [Side(port, is_kafka=at > 0, is_secure=arguments.acls) for at, port in enumerate(ports)]
    await asyncio.gather(*[each.prepare() for each in sides])
    comparison = Comparison(*sides)
    served = await sides[0].largest_versions() if arguments.faults else None
    make = partial(program, is_secure=arguments.acls, subject=arguments.subject, served=served)
    total = await _run_programs(arguments, comparison, make, arguments.requests)
    if not arguments.faults:
        _print_counts(total)
        await _report(arguments, comparison, total)
    for each in sides:
        each.close()
    return total


async def _compare_clusters(
    arguments: argparse.Namespace, kbrokers: ServerGroup, kafkas: ServerGroup
) -> Verdict:
    ours, theirs = ClusterSide(kbrokers, is_kafka=False), ClusterSide(kafkas, is_kafka=True)
    await asyncio.gather(ours.prepare(), theirs.prepare())
    total = Verdict()
    for state in STATES:
        print(f"\nState: {state.name}", flush=True)
        comparison = Comparison(ours, theirs, theirs)
        # A story changes the cluster, so it can be neither repeated nor shrunk.
        story = await comparison.run(story_of(arguments.seed, state), repeats=False)
        _print_differences(story)
        for each in (kbrokers, kafkas):
            assert each.running_ids == set(state.running), "the story has ended early"
        make = partial(cluster_program, state=state)
        found = await _run_programs(arguments, comparison, make, arguments.requests // len(STATES))
        await _report(arguments, comparison, found)
        print(f"{story.compared.total()} requests of the story, {found.compared.total()} random")
        total.add(story)
        total.add(found)
    _print_counts(total)
    ours.close()
    theirs.close()
    return total


async def _run_programs(
    arguments: argparse.Namespace,
    comparison: Comparison,
    make: Callable[[int, int], Program],
    requests_count: int,
) -> Verdict:
    """`make` returns the program with a seed and a number."""
    total = Verdict()
    every = range(faults.PROGRAMS) if arguments.faults else itertools.count()
    numbers = iter(arguments.program or every)

    async def work() -> None:
        for number in numbers:
            if total.compared.total() >= requests_count:
                return
            made = make(arguments.seed, number)
            verdict = await comparison.run(made, repeats=not arguments.faults)
            for kind in () if arguments.faults else verdict.unlisted.keys() - total.unlisted.keys():
                print(f"program {number}: {kind}", flush=True)
            total.add(verdict)
            if number % 50 == 49:
                print(f"{total.compared.total()} requests so far", flush=True)

    count = CONCURRENT_CLUSTER_PROGRAMS if arguments.cluster else CONCURRENT_PROGRAMS
    await asyncio.gather(*[work() for _ in range(count)])
    return total


async def _report(arguments: argparse.Namespace, comparison: Comparison, total: Verdict) -> None:
    for kind, count in comparison.repeated.items():
        print(f"{count:7} times, Kafka agreed only in a slower run: {kind}")
    kinds = list(total.unlisted)[:SHRUNK_PROGRAMS] if arguments.shrink else []
    shrunk = [comparison.shrink(*total.unlisted[each], arguments.shrink) for each in kinds]
    total.unlisted.update(zip(kinds, await asyncio.gather(*shrunk), strict=True))
    _print_differences(total)


def _print_differences(total: Verdict) -> None:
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


def _on_clusters(
    arguments: argparse.Namespace, stack: ExitStack, directory: Path
) -> tuple[Verdict, str]:
    kafkas = start_kafkas(stack, directory)
    kbrokers = start_kbrokers(stack, directory, arguments.checkout)
    try:
        total = uvloop.run(_compare_clusters(arguments, kbrokers, kafkas))
    finally:
        # Each start prints the address of the broker as JSON.
        lines = kbrokers.logs().splitlines(keepends=True)
        errors = "".join(each for each in lines if '"port"' not in each or '"level"' in each)
        _print_errors(errors)
    return total, errors


def _on_single_brokers(
    arguments: argparse.Namespace, stack: ExitStack, directory: Path
) -> tuple[Verdict, str]:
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
        errors = broker.log.read_text()
        _print_errors(errors)
    return total, errors


def _print_errors(errors: str) -> None:
    if errors:
        print(f"\nkbroker has logged errors:\n{errors[-3000:]}")


def _run(arguments: argparse.Namespace, stack: ExitStack) -> bool:
    started = time.monotonic()
    has_room = MEMORY.is_dir() and shutil.disk_usage(MEMORY).free > 1 << 30
    temporary = tempfile.TemporaryDirectory(dir=MEMORY if has_room else None)
    directory = Path(stack.enter_context(temporary))
    if arguments.shares:
        kafkas = start_kafkas(stack, directory)
        kbrokers = start_kbrokers(stack, directory, arguments.checkout)
        return uvloop.run(compare_shares(stack, kbrokers, kafkas))

    run = _on_clusters if arguments.cluster else _on_single_brokers
    total, errors = run(arguments, stack, directory)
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
        return f"a server did not start (Kafka needs Java 25 and Maven): {error}"
    except KeyboardInterrupt:
        return "interrupted"


if __name__ == "__main__":
    sys.exit(main())
