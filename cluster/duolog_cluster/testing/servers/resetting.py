"""Resets a test cluster without a restart: removes the topics, groups and znodes of a test."""

import asyncio
import secrets
from collections.abc import Callable, Collection, Mapping, Sequence
from contextlib import suppress
from typing import Any, Final

from duolog import Admin, TopicPartition, ZkClient
from duolog.acls import make_digest_acl_credential
from duolog_protocol.error_codes import KafkaErrorCode
from duolog_protocol.errors import BrokerError, NoNodeError
from kbroker.metadata.metadata_image import MetadataImage
from kbroker.metadata.topic_rules.topic_names import INTERNAL_TOPICS

from ...operations.own_state import OWN_PARENTS, OWN_ZNODES
from ..faults.group_faults import evict_all
from ..member import OWN_CLIENT_ID, POLL_SECONDS, Member, on_its_loop, serving

_KEPT_TOPICS: Final = {*INTERNAL_TOPICS, "_schemas"}
"""Serializers cache the ids of schemas, so the registry keeps them."""
_KEPT_ZNODES: Final = {*OWN_ZNODES, *OWN_PARENTS, "zookeeper"}
_SUPER_USER: Final = ("duolog-reset", secrets.token_hex(16))
"""The login with which a reset deletes the znodes that a test has protected with ACLs."""


def with_super_user(zk_settings: Mapping[str, Any]) -> dict[str, Any]:
    """Return the settings of a zkserver that `delete_znodes` can empty."""
    digests = (*zk_settings.get("super_digests", ()), make_digest_acl_credential(*_SUPER_USER))
    return {**zk_settings, "super_digests": digests}


async def clear_topics(
    admin: Admin, images: Callable[[], list[MetadataImage]], in_use: Collection[str]
) -> set[str]:
    """Delete the topics of the program. Those `in_use` only lose their records, if they can.

    Returns the topics of the program that still exist.
    """
    topics = {name: each for image in images() for name, each in image.topics.items()}
    deleted = topics.keys() - _KEPT_TOPICS
    for name in deleted & {*in_use}:
        ends = {TopicPartition(name, each): -1 for each in topics[name].partitions}
        try:
            await admin.delete_records(ends)
        except BrokerError as error:
            if error.code != KafkaErrorCode.POLICY_VIOLATION:  # that of a compacted topic
                raise
        else:
            deleted.remove(name)
    if deleted:
        await admin.delete_topics(sorted(deleted))
    while any(deleted & each.topics.keys() for each in images()):  # noqa: ASYNC110 - other threads
        await asyncio.sleep(POLL_SECONDS)
    return topics.keys() - _KEPT_TOPICS - deleted


def explain_kept(topics: Collection[str]) -> str:
    """Return the likely reason for which a setup command fails after a reset."""
    return (
        f"The reset has emptied these topics instead of deleting them, because a running consumer "
        f"reads them: {', '.join(sorted(topics))}. If the setup creates one of them, "
        "use --topic or add --if-not-exists."
    )


async def delete_groups(brokers: Sequence[Member], kept: Collection[str]) -> None:
    """Delete the groups with their members and offsets, except those that are `kept`."""

    async def delete(broker: Member) -> None:
        waiting = []
        for coordinator in broker.groups.coordinators:
            for name in coordinator.groups.keys() - {*kept}:
                group, done = coordinator.groups[name], asyncio.Event()
                evict_all(group)
                coordinator.delete_group(name, lambda _, done=done: done.set())  # type: ignore[misc]
                waiting.append(done)
        for each in waiting:
            await each.wait()

    for broker in serving(brokers).values():
        await on_its_loop(broker, delete(broker))


async def delete_znodes(hosts: str) -> None:
    """Delete the znodes of the program."""
    login = [("digest", ":".join(_SUPER_USER))]
    async with ZkClient(hosts, client_name=OWN_CLIENT_ID, auth_data=login) as client:
        await client.sync()
        names = await client.get_children("/")
        for parent in OWN_PARENTS.intersection(names):
            names += [f"{parent}/{name}" for name in await client.get_children(f"/{parent}")]
            if (await client.get(f"/{parent}"))[0]:  # the brokers store nothing in it
                await client.set(f"/{parent}", b"")
        for name in set(names) - _KEPT_ZNODES:
            with suppress(NoNodeError):
                await client.delete(f"/{name}", recursive=True)
