"""Decides whether a broker that has lost contact with zkserver may keep leading its partitions.

No record with `acks=all` is at risk, because the broker cannot shrink an ISR without zkserver. But
if another leader was elected, the clients must move there. The broker therefore asks the other
brokers for their metadata. It stops leading if they no longer list this broker, or if it reaches
neither zkserver nor a majority of the brokers. The function `controller.lifecycle.outage_verdict`
implements this rule.
"""

import asyncio
from typing import Final

from duolog.zk import SessionState, ZkClient
from duolog_protocol.broker.broker_messages import METADATA, MetadataRequest
from duolog_protocol.errors import Error, broker_error

from ...metadata.metadata_image import BrokerInfo, MetadataImage
from ...network.dialer import Dialer
from ..pure.lifecycle import Verdict, outage_verdict
from .broker_monitor import BrokerMonitor

_ROUNDS_PER_TIMEOUT: Final = 4
_BROKERS_ONLY: Final = MetadataRequest(
    topics=(), allow_auto_topic_creation=False, include_topic_authorized_operations=False
)


async def until_replaced(
    image: MetadataImage,
    broker_id: int,
    zk: ZkClient,
    monitor: BrokerMonitor,
    dialer: Dialer,
    timeout_ms: int,
) -> str:
    """Wait until the broker must give up its roles, and return the reason."""
    others = [each for each in image.brokers.values() if each.broker_id != broker_id]
    seconds, now = timeout_ms / 1000, asyncio.get_running_loop().time
    previous, in_contact_at = Verdict.ZKSERVER_IS_AWAY, now()

    async def ask(other: BrokerInfo) -> bool | None:
        evidence = monitor.liveness.watched.get(other.broker_id)
        if evidence is not None and evidence.is_unanswered:
            return None  # its timeout would delay the answers of the others
        return await _lists(other, broker_id, image.cluster_id, dialer, seconds / 2)

    while True:
        answers = await asyncio.gather(*map(ask, others))
        has_session = zk.state is not SessionState.LOST
        if has_session:  # a broker whose process has ended shows no fault of this network
            pairs = zip(others, answers, strict=True)
            answers = [
                answer for each, answer in pairs if not monitor.may_have_ended(each.broker_id)
            ]
        verdict = outage_verdict(answers, has_session=has_session)
        is_repeated, previous = verdict is previous, verdict
        if verdict is Verdict.REPLACED and (is_repeated or not has_session):
            return "the other brokers have continued without this one"
        if verdict is not Verdict.MINORITY or zk.connected:
            in_contact_at = now()
        elif is_repeated and (now() > in_contact_at + seconds or not has_session):
            return "neither zkserver nor a majority of the brokers can be reached"
        await asyncio.sleep(seconds / _ROUNDS_PER_TIMEOUT)


async def _lists(
    other: BrokerInfo, broker_id: int, cluster_id: str, dialer: Dialer, seconds: float
) -> bool | None:
    """Return whether another broker's metadata has this one; None if it has no answer."""
    try:
        async with asyncio.timeout(seconds):
            link = await dialer.open(other)
            try:
                response = await link.call(METADATA, _BROKERS_ONLY, broker_error, 0)
            finally:
                link.abort()
    except Error, TimeoutError:
        return None
    if response.message.cluster_id != cluster_id:
        return None  # an empty machine at that address has founded another cluster
    listed = [each.node_id for each in response.message.brokers]
    return broker_id in listed if listed else None  # a broker that has just started knows none
