"""Checks that a producer continues after its partitions have forgotten it.

Each producer sends one round of records and pauses. The check then removes the state, the batches
or the topic of these producers, perhaps disturbs the cluster, and lets them send a second round.
No client may fail, hang, lose a record or duplicate one, except for the bugs in the module `known`.
"""

import argparse
import asyncio
import itertools
import logging
import sys
from collections.abc import Sequence
from contextlib import aclosing
from typing import Final

import uvloop

from duolog import TopicPartition
from tests.harness.waits import until

from .clients import CLIENTS, Hosts
from .outcomes import Violation
from .programs import ROUNDS
from .stage import PATIENCE_SECONDS, Output, Run, Stage, new_stage

_PRODUCERS: Final = [name for name, client in CLIENTS.items() if client.runs("produce")]
_EXPIRATION: Final = "producer.id.expiration.ms"
_DAY_SECONDS: Final = 86_400


def _partitions_of(runs: Sequence[Run]) -> list[TopicPartition]:
    return [partition for run in runs for partition in run.output.partitions]


async def _until_all_replicas(stage: Stage, runs: Sequence[Run], holds) -> None:
    """Wait until a condition holds for each replica of the outputs."""
    partitions = set(_partitions_of(runs))

    def holds_everywhere() -> bool:
        hosted = [member.broker.replicas.replicas for member in stage.cluster.brokers]
        replicas = [replica for replica in itertools.chain(*hosted) if replica.key in partitions]
        return len(replicas) == len(hosted) * len(partitions) and all(map(holds, replicas))

    await until(holds_everywhere, PATIENCE_SECONDS, pause_s=0.05)


async def _until_empty(stage: Stage, runs: Sequence[Run]) -> None:
    await _until_all_replicas(
        stage, runs, lambda replica: replica.log.log_start_offset == replica.log.log_end_offset
    )


# ---- the ways to forget a producer ---------------------------------------------------------------


async def expiration(stage: Stage, runs: Sequence[Run]) -> None:
    await stage.admin.alter_broker_configs({None: {_EXPIRATION: 1}})
    await _until_all_replicas(stage, runs, lambda replica: not len(replica.producers))

    # The second round needs its state.
    await stage.admin.alter_broker_configs({None: {_EXPIRATION: None}})


async def retention(stage: Stage, runs: Sequence[Run]) -> None:
    await stage.cluster.advance_time(2 * _DAY_SECONDS)
    await _until_empty(stage, runs)


async def delete_records(stage: Stage, runs: Sequence[Run]) -> None:
    await stage.admin.delete_records(dict.fromkeys(_partitions_of(runs), -1))
    await _until_empty(stage, runs)


async def compaction(stage: Stage, runs: Sequence[Run]) -> None:
    settings = {"cleanup.policy": "compact", "min.cleanable.dirty.ratio": 0}
    await stage.admin.alter_configs({run.output.topic: settings for run in runs})
    for run, number in itertools.product(runs, ROUNDS[0]):
        await stage.cluster.produce(run.output.topic, "-1", key=str(number), partition=number % 2)

    # The second pass removes the markers that the first one has left without records.
    for _ in range(2):
        await stage.cluster.advance_time(2 * _DAY_SECONDS)
    for run in runs:
        records = await stage.cluster.records(run.output.topic)
        assert {record.value for record in records} == {b"-1"}, (run.name, records)
        for record in records:
            run.output.positions[TopicPartition(record.topic, record.partition)] = record.offset + 1


async def expiration_and_compaction(stage: Stage, runs: Sequence[Run]) -> None:
    """Compaction keeps an empty last batch of a producer, unless its state has expired."""
    await expiration(stage, runs)
    await compaction(stage, runs)


async def expiration_and_new_topic(stage: Stage, runs: Sequence[Run]) -> None:
    await expiration(stage, runs)
    await new_topic(stage, runs)


async def new_topic(stage: Stage, runs: Sequence[Run]) -> None:
    topics = [run.output.topic for run in runs]
    await stage.admin.delete_topics(topics)
    await until(
        lambda: all(image.topics.keys().isdisjoint(topics) for image in stage.cluster.images()),
        PATIENCE_SECONDS,
        pause_s=0.05,
    )
    for run in runs:
        await stage.cluster.create_topic(run.output.topic, run.client.partitions_count)
        run.output.positions.clear()
    await _until_empty(stage, runs)


# ---- what happens before the second round --------------------------------------------------------


async def nothing(stage: Stage, runs: Sequence[Run]) -> None:
    pass


async def restart(stage: Stage, runs: Sequence[Run]) -> None:
    for broker in stage.cluster.brokers:
        await stage.cluster.restart(broker)
        await stage.until_in_sync()


async def new_leader(stage: Stage, runs: Sequence[Run]) -> None:
    await stage.move_leaders(_partitions_of(runs))


async def refusal(stage: Stage, runs: Sequence[Run]) -> None:
    for run in runs:
        stage.cluster.fail_requests("Produce", "NOT_ENOUGH_REPLICAS", topic=run.output.topic)


_CAUSES: Final = {
    cause.__name__: cause
    for cause in (
        expiration,
        retention,
        delete_records,
        compaction,
        expiration_and_compaction,
        new_topic,
        expiration_and_new_topic,
    )
}
_SEQUELS: Final = {sequel.__name__: sequel for sequel in (nothing, restart, new_leader, refusal)}


async def _run_situation(
    hosts: Hosts, clients: Sequence[str], cause: str, sequel: str, brokers_count: int
) -> dict[Run, list[Violation]]:
    runs = []
    for client, program in itertools.product(clients, ("produce", "transact")):
        if CLIENTS[client].is_keyless and "compaction" in cause:
            continue  # a compacted topic needs keys
        output = Output(f"{client}-{program}", CLIENTS[client].partitions_count)
        runs.append(Run(CLIENTS[client], program, f"{output.topic}-{cause}-{sequel}", "-", output))

    # The records expire before the transactional ids do.
    topics = {
        run.output.topic: {"partitions": run.client.partitions_count, "retention.ms": 86_400_000}
        for run in runs
    }
    async with new_stage(topics, 1, brokers_count=brokers_count) as stage:
        servers = stage.cluster.bootstrap_servers
        await asyncio.gather(*[run.start(await hosts.of(run.client), servers) for run in runs])
        for run in runs:
            assert run.is_paused, (run.name, run.events)
            await stage.read_round(run, len(ROUNDS[0]))
            run.note(f"cause: {cause}, then {sequel}")

        await _CAUSES[cause](stage, runs)
        await _SEQUELS[sequel](stage, runs)
        await asyncio.gather(*[run.resume() for run in runs])
        return {run: await stage.collect(run) + run.violations() for run in runs}


async def _check(options: argparse.Namespace) -> int:
    """Print a line for each situation, and return the number of unexplained violations."""
    unexplained_count = 0
    async with aclosing(Hosts()) as hosts:
        situations = itertools.product(options.brokers, options.causes, options.sequels)
        for brokers_count, cause, sequel in situations:
            if brokers_count == 1 and sequel == "new_leader":
                continue
            results = await _run_situation(hosts, options.clients, cause, sequel, brokers_count)
            clean_count = sum(not violations for violations in results.values())
            title = f"brokers={brokers_count}, {cause}, {sequel}"
            print(f"{title}: {clean_count} of {len(results)} continue", flush=True)

            for run, violations in results.items():
                for violation in violations:
                    bug = run.known_bug(violation)
                    unexplained_count += bug is None
                    verdict = f"known ({bug.name})" if bug else "VIOLATION"
                    print(f"    {verdict} {run.output.topic}: {violation}", flush=True)
    return unexplained_count


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--clients", nargs="+", choices=_PRODUCERS, default=_PRODUCERS)
    parser.add_argument("--brokers", nargs="+", type=int, choices=(1, 3), default=(1, 3))
    parser.add_argument("--causes", nargs="+", choices=_CAUSES, default=list(_CAUSES))
    parser.add_argument("--sequels", nargs="+", choices=_SEQUELS, default=list(_SEQUELS))
    options = parser.parse_args()
    logging.disable()
    return int(uvloop.run(_check(options)) > 0)


if __name__ == "__main__":
    sys.exit(main())
