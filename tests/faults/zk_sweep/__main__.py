"""Injects each fault at each ZooKeeper request of the recipes and of administrative changes.

The exit status is 1 if a case has a violation. The client and the servers are those of the Python
that runs this module, so the `.venv` of another checkout tests that release.
"""

import argparse
import asyncio
import gc
import logging
import sys
import time
from collections import Counter
from typing import Any, Final
from unittest import mock

from duolog_cluster.sim import SimCluster, SimWorld

from . import administration, recipe_stage, recipes
from .injection import Injector

_PROGRAMS: Final = {**recipes.PROGRAMS, **administration.PROGRAMS}
_PROTOCOLS: Final = ("native", "apache")


async def _run(world: SimWorld, program: str, protocol: str, only: str) -> Counter[str]:
    if program in recipes.PROGRAMS:
        cluster = SimCluster(world, zk_settings=recipe_stage.ZK_SETTINGS)
        new_stage: Any = recipe_stage.RecipeStage
        apache_protocol = "zookeeper"
    else:
        cluster = SimCluster(world, brokers=3, broker_settings=administration.BROKER_SETTINGS)
        new_stage = administration.AdminStage
        apache_protocol = "kafka"
    for broker_id, broker in enumerate(cluster.brokers, 1):
        broker.settings["broker_id"] = broker_id

    injector = Injector(cluster, f"{program} {protocol}", only)
    async with cluster:
        stage = new_stage(cluster, injector, "auto" if protocol == "native" else apache_protocol)
        try:
            await stage.run(_PROGRAMS[program])
        except Exception as error:
            injector.check(False, f"the program has hung or failed: {error!r}")
        injector.check(not world.failures, f"a task has failed: {world.failures}")
        injector.end()
    return injector.counts


async def _without_thread(function: Any, *arguments: Any) -> Any:
    return function(*arguments)


def _summary(counts: Counter[str]) -> str:
    return f"{counts['cases']} cases, {counts['violations']} with violations"


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--programs", nargs="+", choices=_PROGRAMS, default=list(_PROGRAMS))
    parser.add_argument(
        "--protocols",
        nargs="+",
        choices=_PROTOCOLS,
        default=_PROTOCOLS,
        help="the client's protocol: duolog's own, or that of ZooKeeper or Kafka",
    )
    parser.add_argument("--only", nargs="+", default=[], help="regular expressions for cases")
    parser.add_argument("--seed", type=int, default=1)
    options = parser.parse_args()
    logging.disable()
    gc.freeze()  # or a collection in each child would copy all pages of the parent

    total: Counter[str] = Counter()
    for program in options.programs:
        for protocol in options.protocols:
            started_s = time.monotonic()
            # The client hashes passwords in a thread, and a simulation has no threads.
            threadless = mock.patch.object(asyncio, "to_thread", _without_thread)
            with threadless, SimWorld(options.seed) as world:
                counts = world.run(_run(world, program, protocol, "|".join(options.only)))
            seconds = time.monotonic() - started_s
            print(f"== {program} {protocol}: {_summary(counts)}; {seconds:.0f} s", flush=True)
            total.update(counts)
    print(f"== in all: {_summary(total)}")
    return int(total["violations"] > 0 or total["cases"] == 0)


if __name__ == "__main__":
    sys.exit(main())
