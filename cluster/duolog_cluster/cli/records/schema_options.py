"""The options with which `duolog consume` and `duolog produce` use a schema registry."""

from __future__ import annotations

import argparse
from collections.abc import AsyncIterator, Sequence
from contextlib import AbstractAsyncContextManager, asynccontextmanager, nullcontext
from typing import TYPE_CHECKING

from duolog import ConsumerRecord

from ...extras import require
from ..common.cluster_choice import OTHER_SOURCES
from ..common.notices import say

if TYPE_CHECKING:
    from duolog_registry.serde import Serde

    from ...operations.records.schema_copy import Registries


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


async def decoded(serde: Serde, records: Sequence[ConsumerRecord]) -> list[ConsumerRecord]:
    """Replace the keys and values that have a schema by JSON, and report values that fail."""
    from duolog_registry.serde import framed

    keys = [framed(each.key, each.headers, is_key=True) for each in records]
    values = [framed(each.value, each.headers) for each in records]
    found = await serde.decode(keys + values)
    texts = {part: each.text.encode() for part, each in found.items() if each.text is not None}
    parts = list(zip(records, keys, values, strict=True))
    failed = [(each, found[value]) for each, _, value in parts if value and value not in texts]
    for each, result in failed[:3]:
        place = f"offset {each.offset} of partition {each.partition}"
        say(f"{place} is printed undecoded: {result.problem}")
    return [
        each._replace(key=texts.get(key, each.key), value=texts.get(value, each.value))
        for each, key, value in parts
    ]
