"""ACLs and quotas of share groups. `test_every_api` has the permissions on the groups."""

import pytest

from duolog import Producer
from duolog_protocol.broker import broker_messages as kb
from duolog_protocol.broker import group_messages as group
from duolog_protocol.broker import share_messages as m
from duolog_protocol.errors import InvalidRequestError

from .support import acl, ask, new_topics, secured, set_quotas

pytestmark = pytest.mark.one_loop
GROUP = acl("ALLOW ALL GROUP g")
STARTS = m.AlterShareGroupOffsetsRequest("g", tuple(m.NewStarts(x, ((0, 0),)) for x in "ab"))


async def prepare(world):
    """Create the topics a and b, and the group. Returns the id of a."""
    made = await ask(world.admin, kb.CREATE_TOPICS, new_topics("a", "b"))
    await ask(world.admin, group.FIND_COORDINATOR, group.FindCoordinatorRequest(0, ("g",)))
    await ask(world.admin, m.ALTER_SHARE_GROUP_OFFSETS, STARTS)
    return made.topics[0].topic_id


async def test_offsets_of_denied_topics_are_neither_shown_nor_changed(tmp_path):
    async with secured(tmp_path) as world:
        await prepare(world)
        await world.set_acls(GROUP, acl("ALLOW READ TOPIC a"))
        alice = await world.native("alice")
        altered = await ask(alice, m.ALTER_SHARE_GROUP_OFFSETS, STARTS)
        assert [each.partitions[0].error_code for each in altered.topics] == [0, 29]
        request = m.DeleteShareGroupOffsetsRequest("g", (("b",),))
        assert (await ask(alice, m.DELETE_SHARE_GROUP_OFFSETS, request)).topics[0].error_code == 29
        every = m.DescribeShareGroupOffsetsRequest((m.WantedShareOffsets("g"),))
        for link, names in ((alice, ["a"]), (world.admin, ["a", "b"])):
            (found,) = (await ask(link, m.DESCRIBE_SHARE_GROUP_OFFSETS, every)).groups
            assert [each.topic for each in found.topics] == names


async def test_a_session_outlives_new_acls_and_obeys_them_and_its_quota(tmp_path):
    async with secured(tmp_path) as world:
        topic_id = await prepare(world)
        login = {"sasl_plain_username": "admin", "sasl_plain_password": "admin-secret"}
        address = world.cluster.bootstrap_servers
        async with Producer(
            bootstrap_servers=address, security_protocol="SASL_PLAINTEXT", **login
        ) as producer:
            await producer.send_and_wait("a", bytes(3000))
        await world.set_acls(GROUP, acl("ALLOW READ TOPIC a"))
        await set_quotas(world, {"user": "alice"}, consumer_byte_rate=3000)
        alice = await world.native("alice")

        async def fetch(epoch, topics=()):
            limits = 30_000, 1, 1 << 20, 10, 10, 0, False
            request = m.ShareFetchRequest("g", "m", epoch, *limits, topics, ())
            return (await ask(alice, m.SHARE_FETCH, request)).topics[0].partitions[0]

        assert (await fetch(0, ((topic_id, ((0, ()),)),))).acquired == ((0, 0, 1),)
        assert world.broker.server.connections.security.counts["throttled"] == 1
        await world.set_acls(GROUP)
        assert (await fetch(1)).error_code == 29
        await world.set_acls(GROUP, acl("ALLOW READ TOPIC a"))
        accepted = ((topic_id, ((0, ((0, 0, (m.ACCEPT,)),)),)),)
        request = m.ShareAcknowledgeRequest("g", "m", 2, False, accepted)
        found = await ask(alice, m.SHARE_ACKNOWLEDGE, request)
        assert found.topics[0].partitions[0].error_code == 0
        with pytest.raises(InvalidRequestError, match="group id is null"):
            await ask(alice, m.SHARE_ACKNOWLEDGE, request._replace(group_id=None))
