"""Finds the brokers whose release is too old to run beside this one.

A registration names the release of its broker. One of 0.16.0 or earlier doesn't, so that broker is
asked with ApiVersions. A broker counts as supported until it answers, because its registration can
outlive it, and because a cluster must not drop a supported broker that is merely slow.
"""

import asyncio
import re
from collections.abc import Callable, Mapping
from contextlib import suppress
from typing import Final

from duolog_protocol.apis import API_VERSIONS
from duolog_protocol.errors import Error, broker_error
from duolog_protocol.remedies import ManualPage
from duolog_runtime.supervision import spawn

from ...metadata.metadata_image import BrokerInfo
from ...network.dialer import Dialer, hello_to

OLDEST_RELEASE: Final = "0.16.0"
"""The oldest release from which a rolling upgrade can start."""
_ANSWER_SECONDS: Final = 1.0
"""Time for which a new registration can delay a round, and the pause between two attempts."""
_ATTEMPT_SECONDS: Final = 10.0


class OldPeerError(Error):
    """This broker can't join the cluster, because a running broker is too old."""


class PeerReleases:
    """Knows the release of each registration that is present."""

    def __init__(self, dialer: Dialer, on_late_answer: Callable[[], None]) -> None:
        self._dialer = dialer
        self._on_late_answer = on_late_answer
        self._questions: dict[int, asyncio.Task[str]] = {}
        """By broker epoch."""

    async def too_old(self, brokers: Mapping[int, BrokerInfo]) -> dict[int, str]:
        """Return the problem and its remedy for each broker that is known to be too old."""
        unnamed = {broker.epoch: broker for broker in brokers.values() if not broker.release}
        for epoch in self._questions.keys() - unnamed.keys():
            self._questions.pop(epoch).cancel()

        new_questions = {
            epoch: spawn(self._ask(broker), name=f"release-of-{broker.broker_id}")
            for epoch, broker in unnamed.items()
            if epoch not in self._questions
        }
        if new_questions:
            self._questions |= new_questions
            _, pending = await asyncio.wait(new_questions.values(), timeout=_ANSWER_SECONDS)
            for question in pending:
                question.add_done_callback(lambda _question: self._on_late_answer())

        problems = {}
        for broker_id, broker in brokers.items():
            release = broker.release or self._answer_of(broker)
            if release and _numbers(release) < _numbers(OLDEST_RELEASE):
                problems[broker_id] = (
                    f"broker {broker_id} runs {release}, but only {OLDEST_RELEASE} and later can "
                    f"run beside this release: upgrade the cluster to {OLDEST_RELEASE} first, or "
                    "stop all brokers and start this release on their data; see "
                    f"{ManualPage('operate/upgrade.md#upgrade-from-an-older-release')}"
                )
        return problems

    def stop(self) -> None:
        """Stop asking."""
        while self._questions:
            self._questions.popitem()[1].cancel()

    def _answer_of(self, broker: BrokerInfo) -> str:
        question = self._questions.get(broker.epoch)
        return question.result() if question is not None and question.done() else ""

    async def _ask(self, broker: BrokerInfo) -> str:
        while True:
            with suppress(Error, TimeoutError):
                async with asyncio.timeout(_ATTEMPT_SECONDS):
                    link = await self._dialer.open(broker)
                    try:
                        hello = hello_to(broker.broker_id)
                        reply = await link.call(API_VERSIONS, hello, broker_error, 0)
                    finally:
                        link.abort()
                return reply.message.server_version
            await asyncio.sleep(_ANSWER_SECONDS)


def _numbers(release: str) -> list[int]:
    return [int(digits) for digits in re.findall(r"[0-9]{1,9}", release)]
