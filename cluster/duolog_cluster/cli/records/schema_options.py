"""The options with which `duolog consume` and `duolog produce` use a schema registry."""

import argparse
from collections.abc import AsyncIterator
from contextlib import AbstractAsyncContextManager, asynccontextmanager, nullcontext
from typing import TYPE_CHECKING

from ...extras import require
from ..common.cluster_choice import OTHER_SOURCES
from ..common.notices import say

if TYPE_CHECKING:
    from duolog_registry.serde import Serde

    from ...operations.records.schema_copy import Registries
    from ...operations.records.tables import RecordTable


def add_registry(to: argparse.ArgumentParser) -> None:
    """Add --registry."""
    to.add_argument(
        "-r",
        "--registry",
        metavar="URL",
        help="address of the schema registry, which may contain USER:PASSWORD@ "
        f"(default: $SCHEMA_REGISTRY_URL, {OTHER_SOURCES}, or http://127.0.0.1:8081)",
    )


def serde_for(url: str | None) -> AbstractAsyncContextManager[Serde | None]:
    """Use the registry during a block, if there is a URL. Raises Error."""
    if url is None:
        return nullcontext()
    require("registry")
    from duolog_registry.remote import serde_of

    return serde_of(url)


@asynccontextmanager
async def registries_for(source_url: str, target_url: str) -> AsyncIterator[Registries]:
    """Use the two registries of a copy during a block. Raises Error."""
    require("registry")
    from duolog_registry.remote import remote_of, serde_of

    from ...operations.records.schema_copy import Registries

    async with (
        remote_of(source_url) as source,
        remote_of(target_url) as target,
        serde_of(source_url) as serde,
    ):
        yield Registries(source, target, serde)


async def decoded(serde: Serde, table: RecordTable) -> RecordTable:
    """Replace the keys and values that have a schema by JSON, and report values that fail."""
    from ...operations.records.selection import frames_of

    columns = {"key": table.keys, "value": table.values}
    for part, column in columns.items():
        frames = frames_of(table, part)
        if not frames:
            continue
        results = list(map((await serde.decode(frames)).get, frames))
        columns[part] = [
            data if result is None or result.text is None else result.text.encode()
            for data, result in zip(column, results, strict=True)
        ]
        failed = [(at, x.problem) for at, x in enumerate(results) if x and x.text is None]
        for at, problem in failed[:3] if part == "value" else ():
            place = f"offset {table.offsets[at]} of partition {table.partitions[at]}"
            say(f"{place} is printed undecoded: {problem}")
    return table._replace(keys=columns["key"], values=columns["value"])
