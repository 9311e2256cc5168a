"""Imports the code of the coordinators and admin APIs after the broker has started to serve.

The module `later_apis` is the entry to that code. Because its import is delayed, the broker can
accept its first record sooner. The import begins when the first request for one of these APIs
arrives, when the first internal topic appears, or when a timer expires. Each turn of the event loop
imports only a few modules, so that requests are served meanwhile.
"""

import asyncio
from collections.abc import Callable
from contextlib import suppress
from importlib import import_module
from typing import TYPE_CHECKING, Any, Final

from duolog_protocol.errors import BrokerNotAvailableError

from ..metadata.metadata_image import MetadataImage
from ..metadata.topic_rules.topic_names import INTERNAL_TOPICS
from ..network.requests import RequestContext

if TYPE_CHECKING:
    from .later_apis import LaterApis

IDLE_SECONDS: Final = 1.0
"""Time after which a daemon loads the parts unasked, before an update can replace their files."""
STEPS: Final = (
    "groups.pure.classic.group",
    "groups.pure.consumers.group",
    "groups.pure.coordinator",
    "groups.group_coordinator",
    "apis.group_apis",
    "apis.transaction_apis",
    "apis.share_apis",
    "server.later_apis",
)
"""Modules of kbroker in the order of their import."""


class Loading:
    """Creates the later parts of a broker once."""

    def __init__(self, create: Callable[[], LaterApis]) -> None:
        self._create = create
        self.parts: LaterApis | None = None
        self._wanted = asyncio.Event()
        self._loaded = asyncio.Event()

    def now(self) -> LaterApis:
        """Return the parts; the event loop waits if they are not loaded yet."""
        if self.parts is None:
            self.parts = self._create()
            self._wanted.set()
            self._loaded.set()
        return self.parts

    async def run(self) -> LaterApis:
        """Load the parts when they are wanted, and return them."""
        try:
            if self.parts is None:
                with suppress(TimeoutError):
                    async with asyncio.timeout(IDLE_SECONDS):
                        await self._wanted.wait()
                for each in STEPS:
                    import_module(f"kbroker.{each}")
                    await asyncio.sleep(0)
            return self.now()
        finally:
            self._loaded.set()

    async def _load(self) -> LaterApis:
        self._wanted.set()
        await self._loaded.wait()
        if self.parts is None:
            raise BrokerNotAvailableError("the broker is stopping: connect to another broker")
        return self.parts

    async def prepare(self, image: MetadataImage) -> None:
        """Return when the broker may apply an image: an internal topic needs its coordinator."""
        if self.parts is None and not image.topics.keys().isdisjoint(INTERNAL_TOPICS):
            await self._load()

    async def handle(self, key: int, context: RequestContext[Any], request: Any) -> None:
        """Be the handler of an API of the parts until they are loaded."""
        parts = await self._load()
        waiting = next(each[key] for each in parts.handlers if key in each)(context, request)
        if waiting is not None:
            await waiting
