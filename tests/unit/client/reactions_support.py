"""A call of the client for each API, and its reaction when a broker refuses one request."""

import asyncio
import contextlib
import itertools
from functools import partial
from unittest import mock

from duolog import AclBinding, AclFilter, Error, QuotaEntity
from duolog_protocol.broker.catalog import DECLARED_APIS
from duolog_protocol.connection import Response
from duolog_protocol.error_codes import KafkaErrorCode as Code
from duolog_protocol.native.envelope import ResponseHeader
from duolog_runtime.net.connection import ClientLink

from .sim_support import T0

_NUMBERS = itertools.count()
_ACL = AclBinding("User:a", "READ", "TOPIC", "t")
_OFFSETS = {T0: 0}
WITH_ERRORS_BY_ENTRY = {
    "CreateTopics",
    "DeleteTopics",
    "CreatePartitions",
    "DescribeResources",
    "AlterConfigs",
    "CreateAcls",
    "DeleteAcls",
    "AlterClientQuotas",
    "AlterUserScramCredentials",
}
"""Their responses have an error for each topic or resource, and none for the whole request."""


async def _delete_user(admin):
    with mock.patch("duolog.admin.security.describe_users", return_value={"a": ["SCRAM-SHA-256"]}):
        await admin.delete_user("a")


ADMIN_CALLS = {
    "Metadata": lambda admin: admin.describe_topics("t"),
    "CreateTopics": lambda admin: admin.create_topics("new"),
    "DeleteTopics": lambda admin: admin.delete_topics("t"),
    "CreatePartitions": lambda admin: admin.create_partitions({"t": 2}),
    "DeleteRecords": lambda admin: admin.delete_records(_OFFSETS),
    "DescribeConfigs": lambda admin: admin.describe_configs("t"),
    "DescribeResources": lambda admin: admin.describe_broker_configs(),
    "AlterConfigs": lambda admin: admin.alter_configs({"t": {"retention.ms": 1}}),
    "DescribeLogDirs": lambda admin: admin.describe_log_dirs(),
    "ElectLeaders": lambda admin: admin.elect_leaders(T0),
    "AlterPartitionReassignments": lambda admin: admin.alter_partition_reassignments({T0: [1]}),
    "ListPartitionReassignments": lambda admin: admin.list_partition_reassignments(),
    "ListGroups": lambda admin: admin.list_consumer_groups(),
    "DescribeGroups": lambda admin: admin.describe_consumer_groups("g"),
    "ConsumerGroupDescribe": lambda admin: admin.describe_consumer_groups("g"),
    "DeleteGroups": lambda admin: admin.delete_consumer_groups("g"),
    "LeaveGroup": lambda admin: admin.remove_members_from_consumer_group("g", "a"),
    "OffsetDelete": lambda admin: admin.delete_consumer_group_offsets("g", T0),
    "DescribeAcls": lambda admin: admin.describe_acls(),
    "CreateAcls": lambda admin: admin.create_acls(_ACL),
    "DeleteAcls": lambda admin: admin.delete_acls(AclFilter()),
    "DescribeClientQuotas": lambda admin: admin.describe_client_quotas(),
    "AlterClientQuotas": lambda admin: admin.alter_client_quotas(
        QuotaEntity(user="a"), {"producer_byte_rate": 1}
    ),
    "DescribeUserScramCredentials": lambda admin: admin.describe_users(),
    "AlterUserScramCredentials": _delete_user,
    "ShareGroupDescribe": lambda admin: admin.describe_share_groups("s"),
    "DescribeShareGroupOffsets": lambda admin: admin.list_share_group_offsets("s"),
    "AlterShareGroupOffsets": lambda admin: admin.alter_share_group_offsets("s", _OFFSETS),
    "DeleteShareGroupOffsets": lambda admin: admin.delete_share_group_offsets("s", "t"),
    "DescribeProducers": lambda admin: admin.describe_producers(T0),
    "DescribeTransactions": lambda admin: admin.describe_transactions("x"),
    "ListTransactions": lambda admin: admin.list_transactions(),
}


async def produce(scene, stack):
    producer = await stack.enter_async_context(_stopped(scene.cluster.producer()))
    await producer.send_and_wait("t", b"a")


async def transact(scene, stack):
    producer = scene.cluster.producer(transactional_id=f"x{next(_NUMBERS)}")
    await stack.enter_async_context(_stopped(producer))
    await producer.begin_transaction()
    await producer.send_and_wait("u", b"a")
    await producer.send_offsets_to_transaction(_OFFSETS, "offsets")
    await producer.commit_transaction()


async def consume(scene, stack, **settings):
    consumer = scene.cluster.consumer(
        auto_offset_reset="earliest", enable_auto_commit=False, **settings
    )
    consumer.subscribe("t")
    await stack.enter_async_context(_stopped(consumer))
    await consumer.getone()
    return consumer


async def belong(scene, stack, stay_ms=0, **settings):
    consumer = await consume(scene, stack, group_id=f"g{next(_NUMBERS)}", **settings)
    await consumer.commit()
    await consumer.getmany(timeout_ms=stay_ms)
    await consumer.getmany()


async def share(scene, stack):
    name = f"s{next(_NUMBERS)}"
    await scene.admin.alter_share_group_offsets(name, _OFFSETS)
    consumer = scene.cluster.share_consumer("t", group_id=name)
    await stack.enter_async_context(_stopped(consumer))
    await consumer.poll(5_000)
    for error in (await consumer.commit()).values():
        raise error


async def abort_hanging(scene, _stack):
    """The real call first needs a transaction that has lost its coordinator."""
    with (
        mock.patch("duolog.admin.transactions.describe_producers", return_value={T0: [_OPEN]}),
        mock.patch("duolog.admin.transactions.list_transactions", return_value=[]),
    ):
        await scene.admin.abort_transaction(T0, 0)


_OPEN = mock.Mock(transaction_start_offset=0, producer_id=1, producer_epoch=0, coordinator_epoch=0)
PROGRAMS = {
    "Produce": produce,
    **dict.fromkeys(["Fetch", "ListOffsets"], consume),
    **dict.fromkeys(["FindCoordinator", "JoinGroup", "SyncGroup"], belong),
    "Heartbeat": partial(belong, stay_ms=20_000),  # a new member waits for the old one's session
    **dict.fromkeys(["OffsetFetch", "OffsetCommit"], belong),
    "ConsumerGroupHeartbeat": partial(belong, group_protocol="consumer"),
    **dict.fromkeys(["InitProducerId", "AddPartitionsToTxn", "AddOffsetsToTxn"], transact),
    **dict.fromkeys(["TxnOffsetCommit", "EndTxn"], transact),
    **dict.fromkeys(["ShareGroupHeartbeat", "ShareFetch", "ShareAcknowledge"], share),
    "WriteTxnMarkers": abort_hanging,
}


@contextlib.asynccontextmanager
async def _stopped(client):
    try:
        await client.start()
        yield client
    finally:
        await client.stop()


async def reaction(scene, api_name: str, code: int) -> str:
    """Return "retry", "refresh" (a look-up came before the retry), "raise" or "accept"."""
    loop, send = asyncio.get_running_loop(), ClientLink.send
    home, result, seen = scene.world.home.process, loop.create_future(), []

    def refuse(reply, response):
        seen[:] = ["refused"]
        reply(response)

    def intercept(link, api, request, reply, *rest, **named):
        is_watched = link.transport in home.transports.values() and not result.done()
        is_watched = is_watched and getattr(request, "member_epoch", 0) >= 0  # not a leave
        if is_watched and api.name == api_name:
            if seen:
                result.set_result(
                    "refresh" if {"Metadata", "FindCoordinator"} & {*seen} else "retry"
                )
                return loop.call_soon(reply, _refusal(api, request, Code.INVALID_REQUEST, reply))
            seen.append("refused")
            # The client asks for metadata at most once in 100 ms.
            return loop.call_later(0.3, refuse, reply, _refusal(api, request, code, reply))
        if is_watched and seen:
            seen.append(api.name)
        return send(link, api, request, reply, *rest, **named)

    async def run():
        async with contextlib.AsyncExitStack() as stack:
            try:
                call = ADMIN_CALLS.get(api_name)
                await (call(scene.admin) if call else PROGRAMS[api_name](scene, stack))
                found = "accept"
            except Error:
                found = "raise"
            assert seen, f"{api_name} was not sent"
            if not result.done():
                result.set_result(found)

    with mock.patch.object(ClientLink, "send", intercept):
        await run()
    return result.result()


def _refusal(api, request, code, tag):
    """Return the response that kbroker, like Kafka, gives for an error of a whole request."""
    refusal = DECLARED_APIS[api.key].refusal
    if (
        refusal is None
        or api.name in ("Metadata", "InitProducerId")
        or (code == Code.NOT_CONTROLLER and api.name in WITH_ERRORS_BY_ENTRY)
    ):
        return Response(ResponseHeader(0, code, 0, ()), tag, None)
    return Response(ResponseHeader(0, 0, 0, ()), tag, refusal(request, code, ""))
