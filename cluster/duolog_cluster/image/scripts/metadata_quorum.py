"""`kafka-metadata-quorum describe`. Source: Kafka `MetadataQuorumCommand`."""

import argparse
import json
import time
from collections.abc import Sequence

from duolog_protocol.broker import cluster_messages as messages
from duolog_protocol.errors import broker_error

from ...cli.common import run_async
from ...cli.common.waiting import admin_of
from ...operations.samples import calls_of
from .arguments import ScriptParser


def run(words: Sequence[str]) -> int:
    """Run the script. Raises Error, also if the cluster has no quorum."""
    lacking = dict.fromkeys(
        ("add-controller", "remove-controller"), "see `duolog help zk reconfig`"
    )
    parser = ScriptParser("kafka-metadata-quorum", "cluster health", lacking)
    parser.add_verbs("describe")
    parser.add_actions("--status", "--replication")
    parser.add_flags("--human-readable")
    options = parser.parse(words)
    if options.human_readable and options.action == "status":
        parser.error("--human-readable needs --replication")
    cluster_id, quorum = run_async(_describe(options))
    if options.action == "status":
        _print_status(cluster_id, quorum)
    else:
        _print_replicas(quorum, is_relative=options.human_readable)
    return 0


async def _describe(options: argparse.Namespace) -> tuple[str, messages.DescribedQuorum]:
    topic = messages.QuorumTopic(messages.METADATA_TOPIC, (messages.QuorumPartition(0),))
    request = messages.DescribeQuorumRequest((topic,))
    async with admin_of(options.connection) as admin:
        cluster = await admin.describe_cluster()
        response = await calls_of(admin).cluster().call_any(messages.DESCRIBE_QUORUM, request)
    if response.error_code:
        raise broker_error(response.error_code, response.error_message or "")

    described = response.topics[0].partitions[0]
    if described.error_code:
        raise broker_error(described.error_code, described.error_message or "")
    return cluster.cluster_id, described


def _leader_of(quorum: messages.DescribedQuorum) -> messages.QuorumReplica:
    return next(each for each in quorum.current_voters if each.replica_id == quorum.leader_id)


def _print_status(cluster_id: str, quorum: messages.DescribedQuorum) -> None:
    leader, last = _leader_of(quorum), min(quorum.current_voters, key=lambda x: x.log_end_offset)
    lag_ms = leader.last_caught_up_timestamp - last.last_caught_up_timestamp
    status = {
        "ClusterId": cluster_id,
        "LeaderId": quorum.leader_id,
        "LeaderEpoch": quorum.leader_epoch,
        "HighWatermark": quorum.high_watermark,
        "MaxFollowerLag": leader.log_end_offset - last.log_end_offset,
        "MaxFollowerLagTimeMs": lag_ms if last.last_caught_up_timestamp >= 0 else -1,
        "CurrentVoters": json.dumps([{"id": each.replica_id} for each in quorum.current_voters]),
        "CurrentObservers": json.dumps([{"id": each.replica_id} for each in quorum.observers]),
    }
    for name, value in status.items():
        print(f"{name + ':':24}{value}")


def _print_replicas(quorum: messages.DescribedQuorum, *, is_relative: bool) -> None:
    leader, now_ms = _leader_of(quorum), int(time.time() * 1000)
    head = "NodeId DirectoryId LogEndOffset Lag LastFetchTimestamp LastCaughtUpTimestamp Status"
    rows = [head.split()]
    for role, replicas in (
        ("Leader", [leader]),
        ("Follower", [each for each in quorum.current_voters if each != leader]),
        ("Observer", quorum.observers),
    ):
        for node_id, directory, end, *times_ms in replicas:
            times = [f"{now_ms - x} ms ago" if is_relative and x >= 0 else x for x in times_ms]
            cells = (node_id, directory or "A" * 22, end, leader.log_end_offset - end, *times, role)
            rows.append([str(each) for each in cells])
    widths = [max(map(len, column)) for column in zip(*rows, strict=True)]
    for row in rows:
        print(*map(str.ljust, row, widths, strict=False), "", sep="\t")
