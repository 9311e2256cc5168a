"""The consumer protocol shows a client only the topics that it may describe."""

import pytest

from duolog_protocol.broker import consumer_group_messages as m
from duolog_protocol.broker import group_messages as group
from duolog_protocol.broker.broker_messages import CREATE_TOPICS
from duolog_protocol.error_codes import KafkaErrorCode as Code

from .support import acl, ask, new_topics, secured

pytestmark = pytest.mark.one_loop


async def test_patterns_and_descriptions_do_not_reveal_hidden_topics(tmp_path):
    async with secured(tmp_path) as world:
        admin = await world.native("admin")
        await ask(admin, CREATE_TOPICS, new_topics("t-open", "t-hidden"))
        await ask(admin, group.FIND_COORDINATOR, group.FindCoordinatorRequest(0, ("g",)))
        await world.set_acls(acl("ALLOW READ GROUP *"), acl("ALLOW DESCRIBE TOPIC t-open"))
        alice = await world.native("alice")
        for link, name in ((alice, "own"), (admin, "all")):
            join = m.ConsumerGroupHeartbeatRequest(
                name, "m", 0, None, None, 9, (), "t-.*", None, ()
            )
            assert not (await ask(link, m.CONSUMER_GROUP_HEARTBEAT, join)).error_code
        request = m.ConsumerGroupDescribeRequest(("own", "all"), False)
        own, other = (await ask(alice, m.CONSUMER_GROUP_DESCRIBE, request)).groups
        assert [x.topic_name for x in own.members[0].assignment.topic_partitions] == ["t-open"]
        assert (other.error_code, other.members) == (Code.TOPIC_AUTHORIZATION_FAILED, ())


async def test_a_hidden_topic_stays_hidden_while_a_member_gets_it_or_gives_it_up(tmp_path):
    async with secured(tmp_path, group_consumer_assignment_interval_ms=0) as world:
        await ask(world.admin, CREATE_TOPICS, new_topics("open", "hidden"))
        await ask(world.admin, group.FIND_COORDINATOR, group.FindCoordinatorRequest(0, ("g",)))
        await world.set_acls(acl("ALLOW READ GROUP *"), acl("ALLOW DESCRIBE TOPIC open"))
        alice = await world.native("alice")
        for old, new in (("open", "hidden"), ("hidden", "open")):
            join = old, "m", 0, None, None, 60_000, (old,), None, None, ()
            epoch = (await ask(world.admin, m.CONSUMER_GROUP_HEARTBEAT, join)).member_epoch
            change = old, "m", epoch, None, None, -1, (new,), None, None, None
            assert not (await ask(world.admin, m.CONSUMER_GROUP_HEARTBEAT, change)).error_code
            assert "hidden" not in repr(
                (await ask(alice, m.CONSUMER_GROUP_DESCRIBE, ((old,), False))).groups[0].members
            )
