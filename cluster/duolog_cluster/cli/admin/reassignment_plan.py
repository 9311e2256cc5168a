"""Plans of reassignments: reads and writes Kafka's JSON, and computes a plan.

Source: Kafka `ReassignPartitionsCommand`.
"""

import json
from collections.abc import Mapping
from typing import Final

from duolog import TopicPartition
from duolog_protocol.errors import Error

from ...operations.balancer import Balancer
from ..common.text_input import read_whole

_MAX_PLAN_BYTES: Final = 64 << 20
Plan = dict[TopicPartition, tuple[int, ...]]
"""The replicas of each partition, the preferred leader first."""


async def read_plan(file: str) -> Plan:
    """Read a plan in UTF-8 or UTF-16; `-` means standard input. Raises Error."""
    plan, _ = await read_plan_and_log_dirs(file)
    return plan


async def read_plan_and_log_dirs(file: str) -> tuple[Plan, set[tuple[int, str]]]:
    """Read a plan as `read_plan` does; also return the directories it names, with their brokers."""
    try:
        value = json.loads(await read_whole(file, _MAX_PLAN_BYTES, "a plan"))
    except OSError as error:
        raise Error(f"cannot read {file}: {error.strerror}") from error
    except (ValueError, RecursionError) as error:
        raise Error(f"{file} is not valid UTF-8 or UTF-16 JSON: {error}") from error
    rows = value.get("partitions") if isinstance(value, dict) else None
    if not rows or not isinstance(rows, list):
        raise Error(
            f'{file} has no "partitions" list: create a plan with `duolog reassign generate`'
        )
    plan: Plan = {}
    log_dirs: set[tuple[int, str]] = set()
    for row in rows:
        place = f"{file}: {json.dumps(row)[:200]}"
        match row:
            case {"topic": str(topic), "partition": number, "replicas": list(ids)} if all(
                type(each) is int and 0 <= each < 1 << 31 for each in (number, *ids)
            ):
                key = TopicPartition(topic, number)
            case _:
                raise Error(
                    f'{place} needs a "topic" name, an integer "partition" and a list of integer '
                    '"replicas"'
                )
        if not ids or len(set(ids)) < len(ids):
            raise Error(f"{place} must list at least one replica, without duplicates")
        if key in plan:
            raise Error(f"{place} repeats a partition: list each partition only once")
        if (paths := row.get("log_dirs")) is not None:
            if not isinstance(paths, list) or list(map(type, paths)) != [str] * len(ids):
                raise Error(f'{place}: "log_dirs" must have a path or "any" for each replica')
            log_dirs |= {each for each in zip(ids, paths, strict=True) if each[1] != "any"}
        plan[key] = tuple(ids)
    return plan, log_dirs


def plan_text(plan: Plan) -> str:
    """Return the JSON of a plan, with one line for each partition."""
    rows = [
        json.dumps({"topic": key.topic, "partition": key.partition, "replicas": plan[key]})
        for key in sorted(plan)
    ]
    return '{"version": 1, "partitions": [\n  ' + ",\n  ".join(rows) + "\n]}"


def balanced(
    current: Plan,
    racks: Mapping[int, str | None],
    factor: int | None = None,
    sizes: Mapping[TopicPartition, int] | None = None,
) -> Plan:
    """Spread partitions over the brokers of `racks`. Raises Error if there are too few brokers.

    `factor` replaces the number of replicas. `sizes` has the bytes of each partition. The module
    `balancer` lists the goals.
    """
    for key, old in sorted(current.items()):
        count = len(old) if factor is None else factor
        if not 1 <= count <= len(racks):
            raise Error(
                f"{key.topic} cannot have {count} replicas on {len(racks)} brokers: add a broker, "
                "or run `duolog reassign generate` with a --replication-factor from 1 to "
                f"{len(racks)}"
            )
    return Balancer(current, racks, sizes or {}).plan(factor) if current else {}
