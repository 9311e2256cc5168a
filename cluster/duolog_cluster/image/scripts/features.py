"""`kafka-features`: describes and changes feature levels. Source: Kafka `FeatureCommand`."""

import argparse
import re
import sys
from collections.abc import Sequence
from typing import Final

from duolog_protocol.apis import API_VERSIONS, ApiVersionsRequest
from duolog_protocol.broker.cluster_messages import (
    UPDATE_FEATURES,
    FeatureUpdate,
    UpdateFeaturesRequest,
)
from duolog_protocol.kafka.api_versions import KafkaApiVersionsResponse
from duolog_protocol.kafka.metadata_versions import KAFKA_4_4, METADATA_VERSION, RELEASES
from duolog_runtime.version import VERSION
from kbroker.metadata.features import SUPPORTED

from ...cli.common import run_async
from ...cli.common.waiting import admin_of
from ...operations.samples import calls_of
from .arguments import ScriptParser

_UPGRADE, _DOWNGRADE, _UNSAFE_DOWNGRADE = 1, 2, 3
_TIMEOUT_MS: Final = 20_000


def run(words: Sequence[str]) -> int:
    """Run the script. Raises Error."""
    lacking = {"--metadata": "use --release-version"}
    parser = ScriptParser("kafka-features", "cluster describe", lacking)
    parser.add_verbs("describe", "upgrade", "downgrade", "disable")
    parser.add_argument("--feature", action="append", default=[], metavar="NAME=LEVEL")
    parser.add_argument("--release-version")
    parser.add_argument("--node-id", type=int)
    parser.add_flags("--dry-run", "--unsafe")
    options = parser.parse(words)
    options.connection.client_arguments["wire_protocol"] = "kafka"  # only it has the ranges
    if options.verb == "describe":
        run_async(_describe(options))
        return 0
    return run_async(_update(options, _wanted_levels(parser, options)))


def _wanted_levels(parser: ScriptParser, options: argparse.Namespace) -> dict[str, int]:
    if bool(options.feature) == bool(release := options.release_version):
        parser.error("give either --feature or --release-version")
    if release:
        if not re.fullmatch(r"4\.4(\.\d+|-IV2)?", release):
            parser.error(f"--release-version is {release}, must be 4.4: or use --feature")
        return SUPPORTED.by_name() | {METADATA_VERSION: KAFKA_4_4}
    levels: dict[str, int] = {}
    for each in options.feature:
        text = f"{each}=0" if options.verb == "disable" else each
        name, _, level = map(str.strip, text.partition("="))
        if not re.fullmatch("[0-9]{1,4}", level):
            parser.error(f"--feature is {each!r}, must be NAME=LEVEL, or NAME after `disable`")
        if name in levels:
            parser.error(f"the feature {name} is given more than once")
        levels[name] = int(level)
    return levels


async def _describe(options: argparse.Namespace) -> None:
    async with admin_of(options.connection) as admin:
        request = ApiVersionsRequest("kafka-features", VERSION)
        response: object = await calls_of(admin).query(API_VERSIONS, request, None, options.node_id)
    assert isinstance(response, KafkaApiVersionsResponse), "the scripts use Kafka's protocol"

    finalized = {each.name: each.max_level for each in response.finalized}
    for name, *ends in sorted(response.supported):
        names = RELEASES if name == METADATA_VERSION else {}
        low, high, level = [names.get(each, each) for each in (*ends, finalized.get(name, 0))]
        print(
            f"Feature: {name:40}  SupportedMinVersion: {low:<15}  SupportedMaxVersion: {high:<15}  "
            f"FinalizedVersionLevel: {level:<15}  Epoch: {response.features_epoch}"
        )


async def _update(options: argparse.Namespace, levels: dict[str, int]) -> int:
    verb, is_dry = options.verb, options.dry_run
    kind = _UPGRADE if verb == "upgrade" else _UNSAFE_DOWNGRADE if options.unsafe else _DOWNGRADE
    updates = tuple([FeatureUpdate(name, level, False, kind) for name, level in levels.items()])
    async with admin_of(options.connection) as admin:
        request = UpdateFeaturesRequest(_TIMEOUT_MS, updates, is_dry)
        result = await calls_of(admin).query(UPDATE_FEATURES, request, None)
    for name, level in sorted(levels.items()):
        target = "" if verb == "disable" else f" to {level}"
        if result.error_code:
            print(
                f"{'Can' if is_dry else 'Could'} not {verb} {name}{target}. {result.error_message}"
            )
        else:
            print(f"{name} {'can be' if is_dry else 'was'} {verb}d{target}.")
    if result.error_code:
        print(f"{len(levels)} out of {len(levels)} operation(s) failed.", file=sys.stderr)
    return int(bool(result.error_code))
