"""Helpers with which a test produces and reads records, and waits for consumer groups.

A test thus needs no sleep and no client of its own. The helpers use the test cluster's own clients,
which log in as the administrator and are exempt from injected faults. If a helper times out while
it waits, it raises an exception that describes the last state it saw.
"""

import asyncio
import json
from collections import Counter, deque
from collections.abc import Awaitable, Callable, Mapping, Sequence
from contextlib import suppress
from typing import TYPE_CHECKING, Any, Final

from duolog import (
    Admin,
    ConsumerRecord,
    GroupIdNotFoundError,
    NewTopic,
    Producer,
    RecordMetadata,
    TopicPartition,
)
from duolog.admin import any_group
from duolog.admin.batches import TIMEOUT_MS, Brokers
from duolog.reading.ranges import find_ranges
from duolog.values import GroupDescription, GroupMember
from duolog_protocol.errors import ConfigError, Error

from ...launch.arguments import text_of
from ...operations.records.committed_reader import CommittedReader
from ..faults.exchange import SeenRequest
from ..faults.request_faults import api_keys
from ..member import SERVE_SECONDS
from .partitions import Partitions

if TYPE_CHECKING:
    from .schemas import Schemas

Headers = Mapping[str, str | bytes | None] | Sequence[tuple[str, str | bytes | None]]

_POLL_SECONDS: Final = 0.01
_GRACE_SECONDS: Final = 2.0
"""Time after the timeout for an attempt in progress, so that a timeout of 0 asks once."""
_SHOWN_COUNT: Final = 5


class NotYetError(Exception):
    """The condition of a wait does not hold; the message is the present state."""


class Questions:
    """The methods with which a test writes, reads and waits."""

    def __init__(
        self,
        settings: Callable[[], dict[str, Any]],
        partitions: Partitions,
        requests: deque[tuple[int, SeenRequest]],
    ) -> None:
        """`settings` returns the arguments of the cluster's own clients."""
        self._settings = settings
        self._partitions = partitions
        self._requests = requests
        self._producer: Producer | None = None
        self._schemas: Schemas | None = None
        self._starting = asyncio.Lock()

    async def close(self) -> None:
        """Stop the clients."""
        producer, schemas, self._producer, self._schemas = self._producer, self._schemas, None, None
        if producer is not None:
            with suppress(Error):
                await producer.stop(timeout=0.01)
        if schemas is not None:
            await schemas.close()

    def _with_schemas(self) -> Schemas:
        if self._schemas is None:
            from ...extras import require

            require("registry")
            from .schemas import Schemas

            self._schemas = Schemas(self._settings)
        return self._schemas

    async def create_topic(
        self,
        name: str,
        partitions: int = -1,
        *,
        replicas: int = -1,
        settings: Mapping[str, Any] | None = None,
        timeout: float = SERVE_SECONDS,
    ) -> None:
        """Create a topic, and return when all brokers know it. -1 means the brokers' default.

        `settings` have Kafka's names, such as `{"cleanup.policy": "compact"}`. Raises Error.
        """
        configs = {key: text_of(value) for key, value in (settings or {}).items()}
        new = NewTopic(name, partitions, replicas, topic_configs=configs)
        admin = Admin(**self._settings())
        try:
            await admin.start(timeout)
            await admin.create_topics([new], timeout=timeout)
        finally:
            await admin.stop()
        await self._partitions.until_known(name, timeout)

    async def produce(
        self,
        topic: str,
        value: Any,
        *,
        key: Any = None,
        partition: int | None = None,
        headers: Headers = (),
        timestamp_ms: int | None = None,
        encode: bool = False,
        timeout: float = SERVE_SECONDS,
    ) -> RecordMetadata:
        """Store one record, and return its partition and offset. Raises Error.

        Bytes and None stay as they are, text becomes UTF-8, and other values become JSON. With
        `encode`, the latest schema of the subject TOPIC-value encodes the value, and that of
        TOPIC-key the key if that subject exists.
        """
        if encode:
            key, value = await self._with_schemas().encode(topic, key, value)
        async with self._starting:
            if self._producer is None:
                producer = Producer(**self._settings(), linger_ms=0, max_request_size=1 << 25)
                await producer.start(timeout)
                self._producer = producer
        pairs = headers.items() if isinstance(headers, Mapping) else headers
        return await self._producer.send_and_wait(
            topic,
            _bytes_of(value),
            _bytes_of(key),
            partition,
            timestamp_ms,
            [(name, _bytes_of(each)) for name, each in pairs],
            timeout=timeout,
        )

    async def records(
        self,
        topic: str,
        count: int = 0,
        *,
        decode: bool = False,
        committed: bool = True,
        timeout: float = SERVE_SECONDS,
    ) -> list[ConsumerRecord]:
        """Return all records of a topic, by partition and offset, once it has at least `count`.

        `decode` replaces keys and values that have a schema by dicts or other values of JSON.
        An open transaction hides only its own records. `committed=False` includes open and
        aborted transactions.
        """
        found: list[ConsumerRecord] = []
        readers: dict[TopicPartition, CommittedReader] = {}

        async def read() -> None:
            if not (keys := self._keys_of(topic)):
                if count:
                    raise NotYetError(self._missing(topic))
                raise Error(self._missing(topic))
            await self._read(keys, readers, found, committed)
            if len(found) < count:
                last = ", ".join(repr(each.value)[:80] for each in found[-_SHOWN_COUNT:])
                raise NotYetError(f"it has {len(found)}" + (f"; the last: {last}" if last else ""))

        await wait_for(f"topic {topic!r} does not have {count} records", timeout, read)
        found.sort(key=lambda each: (each.partition, each.offset))
        return await self._with_schemas().decode(found) if decode else found

    def _keys_of(self, topic: str) -> list[TopicPartition]:
        images = [each for each in self._partitions.images() if topic in each.topics]
        numbers = {number for each in images for number in each.topics[topic].partitions}
        return [TopicPartition(topic, each) for each in sorted(numbers)]

    def _missing(self, topic: str) -> str:
        if not (images := self._partitions.images()):
            return "no broker is running"
        names = sorted(name for name in images[0].topics if not name.startswith("__"))
        return f"topic {topic!r} does not exist; the topics are {', '.join(names[:20]) or 'none'}"

    async def _read(
        self,
        keys: Sequence[TopicPartition],
        readers: dict[TopicPartition, CommittedReader],
        found: list[ConsumerRecord],
        committed: bool,
        limit: float = float("inf"),
    ) -> None:
        """Add the records that the readers have not returned yet, up to the present ends."""
        async with Brokers(**self._settings()) as brokers:
            for tp, offsets in (await find_ranges(brokers.cluster, keys, None, TIMEOUT_MS)).items():
                reader = readers.setdefault(
                    tp, CommittedReader(tp, includes_uncommitted=not committed)
                )
                while not reader.has_read(offsets) and len(found) < limit:
                    found += await reader.read_on(brokers, offsets)

    async def wait_consumed(
        self, group: str, topic: str | None = None, *, timeout: float = SERVE_SECONDS
    ) -> None:
        """Wait until a group has committed all records of its topics, or of one topic.

        A share group must have acknowledged them. Aborted and open transactions do not count.
        """

        async def check() -> None:
            async with Admin(**self._settings()) as admin:
                described = await _describe(admin, group)
                if described is None:
                    raise NotYetError(await _missing_group(admin))
                is_share = described.group_type == "share"
                positions = await any_group.positions(admin, group, is_share=is_share)
                if is_share:
                    offsets = await admin.list_share_group_offsets(group)
                    done = {key for key, each in offsets.items() if each.lag == 0}
                else:
                    done = set()
            topics = {name for each in described.members for name in each.topics}
            topics |= {key.topic for each in described.members for key in each.assignment}
            topics = {topic} if topic else topics | {each.topic for each in positions}
            keys = [key for name in sorted(topics) for key in self._keys_of(name)]
            if not keys:
                raise NotYetError(self._missing(min(topics)) if topics else _state_of(described))
            waiting: list[ConsumerRecord] = []
            if keys := [each for each in keys if each not in done]:
                readers = {tp: CommittedReader(tp, offset) for tp, offset in positions.items()}
                await self._read(keys, readers, waiting, committed=True, limit=1)
            if waiting:
                key = TopicPartition(*waiting[0][:2])
                at = f"committed {positions[key]}" if key in positions else "no commit"
                text = f"offset {waiting[0].offset} of {key.topic}-{key.partition} waits ({at})"
                raise NotYetError(f"{text}; {_state_of(described)}")

        failure = f"group {group!r} has not consumed its records"
        await wait_for(failure, timeout, check, lambda: self._findings(group, timeout))

    async def _findings(self, group: str, waited: float) -> list[str]:
        from ...operations.group_status.observer import GroupObserver

        async with Admin(**self._settings()) as admin:
            try:
                report = await GroupObserver(max(int(waited * 250), 1)).describe(admin, group)
            except GroupIdNotFoundError as error:
                return [str(error)] if isinstance(error.__cause__, GroupIdNotFoundError) else []
        return [f"{x.status}: {x.evidence} {x.remedy}".strip() for x in report.findings]

    async def wait_members(
        self, group: str, count: int, *, timeout: float = SERVE_SECONDS
    ) -> tuple[GroupMember, ...]:
        """Wait until a group has exactly `count` members and no rebalance; return the members."""

        async def check() -> tuple[GroupMember, ...]:
            async with Admin(**self._settings()) as admin:
                found = await _describe(admin, group)
                if found is None and count:
                    raise NotYetError(await _missing_group(admin))
            if found is None:
                return ()
            if len(found.members) != count or found.state not in ("Stable", "Empty"):
                raise NotYetError(_state_of(found))
            return found.members

        return await wait_for(f"group {group!r} does not have {count} members", timeout, check)

    async def requests(
        self,
        api: str = "*",
        count: int = 0,
        *,
        topic: str | None = None,
        client_id: str | None = None,
        timeout: float = SERVE_SECONDS,
    ) -> list[SeenRequest]:
        """Return the program's requests of an API in their order, once there are at least `count`.

        The cluster keeps the last 50,000 requests. "*" means those to the brokers, "zk:*" those to
        the zkservers.
        """
        keys = api_keys(api)

        async def select() -> list[SeenRequest]:
            seen = self._requests.copy()
            found = [
                each
                for key, each in seen
                if (key >= 0 if keys is None else key in keys)
                and topic in (None, *each.topics)
                and client_id in (None, each.client_id)
            ]
            if len(found) < count:
                counts = Counter(each.api for _, each in seen).most_common()
                others = ", ".join(f"{number} {name}" for name, number in counts) or "nothing"
                raise NotYetError(f"{len(found)} match; the servers have received {others}")
            return found

        return await wait_for(f"there are no {count} requests of {api}", timeout, select)


async def wait_for[T](
    failure: str,
    timeout: float,
    attempt: Callable[[], Awaitable[T]],
    explain: Callable[[], Awaitable[list[str]]] | None = None,
) -> T:
    """Repeat an attempt until it succeeds. A timeout raises Error with the lines of `explain`."""
    now = asyncio.get_running_loop().time
    began, state = now(), "the brokers did not answer"
    with suppress(TimeoutError):
        async with asyncio.timeout(timeout + _GRACE_SECONDS):
            while True:
                try:
                    return await attempt()
                except NotYetError as error:
                    state = str(error)
                except Error as error:
                    if not error.retriable:
                        raise
                    state = str(error)
                if (waited := now() - began) >= timeout:
                    break
                await asyncio.sleep(min(_POLL_SECONDS + waited / 20, 0.2))
    if explain is not None:
        with suppress(Error, TimeoutError):
            state = "\n".join([state, *await asyncio.wait_for(explain(), _GRACE_SECONDS)])
    raise Error(f"{failure} after {timeout:g} s: {state}")


async def _describe(admin: Admin, group: str) -> GroupDescription | None:
    with suppress(GroupIdNotFoundError):
        return (await admin.describe_consumer_groups([group]))[0]
    return await any_group.find_share_group(admin, group)


async def _missing_group(admin: Admin) -> str:
    names = sorted(each.group_id for each in await admin.list_consumer_groups())
    return f"it does not exist; the groups are {', '.join(names[:20]) or 'none'}"


def _state_of(group: GroupDescription) -> str:
    clients = ", ".join(each.client_id for each in group.members[:_SHOWN_COUNT])
    return f"it is {group.state} with {len(group.members)} members" + (clients and f" ({clients})")


def _bytes_of(value: Any) -> bytes | None:
    if value is None or isinstance(value, bytes | bytearray | memoryview):
        return None if value is None else bytes(value)
    try:
        return (value if isinstance(value, str) else json.dumps(value)).encode()
    except (TypeError, ValueError) as error:
        raise ConfigError(
            "value", value, "must be bytes, a string or a JSON-serializable value"
        ) from error
