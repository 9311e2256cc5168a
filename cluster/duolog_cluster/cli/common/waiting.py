"""Prints on stderr what a command is waiting for, once it has waited for a second.

A command gives up after a few seconds if nothing listens at the address of its server.
"""

import asyncio
import re
from collections.abc import AsyncIterator, Callable, Coroutine, Sequence
from contextlib import asynccontextmanager
from contextvars import ContextVar
from typing import TYPE_CHECKING, Any, Final

from duolog import Error
from duolog.admin.batches import Brokers
from duolog.brokers.connection import parse_servers
from duolog.zk.pure.session import parse_hosts
from duolog_protocol.remedies import duolog
from duolog_runtime.net.connection import describe_os_error
from duolog_runtime.net.name_lookup import open_streams

from .credentials import ConnectionOptions
from .notices import NOTICE_S, notice, say, warn

if TYPE_CHECKING:
    from duolog import Admin, Consumer, Producer, TopicPartition, ZkClient

GIVE_UP_S: Final = 4.0
PATIENCE_S: Final[ContextVar[float | None]] = ContextVar("patience", default=None)
"""Replaces GIVE_UP_S and a client's timeout of the start, where a server may start later."""
_PROBE_S: Final = 1.0
_REPEAT_S: Final = 4.0
"""Interval between two checks of an idle consumer."""
_NEW_CLUSTER: Final = duolog(
    "up", risk="its cluster is empty and temporary, so never use it in place of stopped servers"
)
_FOR_DEVELOPMENT: Final = f"For development only, there is {_NEW_CLUSTER}"
_BROKER_ADVICE: Final = (
    f"start your brokers, or specify a different address with -b. {_FOR_DEVELOPMENT}"
)
Address = tuple[str, int]


@asynccontextmanager
async def admin_of(connection: ConnectionOptions) -> AsyncIterator[Brokers]:
    """Return an `Admin`, whose calls in the block are reported if they take over a second."""
    servers = connection.bootstrap_servers
    async with connected(Brokers(**connection.client_arguments), servers) as admin:
        with notice(f"waiting for a response from the brokers at {servers}"):
            if patience_s := PATIENCE_S.get():  # a broker listens before it has registered
                await admin.describe_cluster(timeout=patience_s)
            yield admin


@asynccontextmanager
async def connected[Client: "Admin | Consumer[Any, Any] | Producer"](
    client: Client, servers: str, awaited: str = "a broker"
) -> AsyncIterator[Client]:
    """Start a client of the brokers, and stop it at the end. Raises Error."""
    with notice(f"waiting for {awaited} at {servers}"):
        await _started(
            client.start(PATIENCE_S.get()), broker_addresses(servers), servers, _BROKER_ADVICE
        )
    try:
        yield client
    finally:
        await client.stop()


@asynccontextmanager
async def zk_connected(client: ZkClient, hosts: str, *, as_json: bool) -> AsyncIterator[ZkClient]:
    """Open the session of a client, and close it at the end. Raises Error."""
    advice = f"start your zkservers, or specify a different address with -z. {_FOR_DEVELOPMENT}"
    with notice(f"waiting for a zkserver at {hosts}", as_json=as_json):
        await _started(client.start(PATIENCE_S.get()), parse_hosts(hosts).addresses, hosts, advice)
    try:
        yield client
    finally:
        await client.close()


@asynccontextmanager
async def reported_idleness(
    consumer: Consumer, partitions: Sequence[TopicPartition], servers: str
) -> AsyncIterator[Callable[[], None]]:
    """Report a consumer that gets no records for a second: none are new, or no broker answers.

    Yields the function to call for new records.
    """
    has_records = asyncio.Event()

    async def report() -> None:
        said = ""
        while True:
            has_records.clear()
            try:
                async with asyncio.timeout(NOTICE_S):
                    await has_records.wait()
            except TimeoutError:
                text = "waiting for new records; press Ctrl-C to stop"
                try:
                    await consumer.end_offsets(partitions, timeout=_PROBE_S)
                except Error as error:
                    text = f"waiting for the brokers at {servers}: {error}"
                if text != said:
                    say(text)
                    said = text
                await asyncio.sleep(_REPEAT_S)

    reporting = asyncio.create_task(report(), name="report idleness")
    try:
        yield has_records.set
    finally:
        reporting.cancel()


async def _started(
    work: Coroutine[Any, Any, None], addresses: Sequence[Address], shown: str, advice: str
) -> None:
    """Await the start of a client, but only for GIVE_UP_S if nothing listens at any address."""
    starting = asyncio.ensure_future(work)
    try:
        await asyncio.wait({starting}, timeout=PATIENCE_S.get() or GIVE_UP_S)
        if not starting.done():
            problem = await problem_of(addresses)
            if problem is not None:
                raise Error(f"nothing is listening at {shown} ({problem}): {advice}")
        await starting
    finally:
        if not starting.done():
            starting.cancel()
            await asyncio.wait({starting})


async def warn_without_broker(servers: str) -> None:
    """Warn if no broker listens after GIVE_UP_S, for a server that connects only on demand."""
    await asyncio.sleep(GIVE_UP_S)
    try:
        problem = await problem_of(broker_addresses(servers))
    except ValueError as error:
        problem = str(error)
    if problem is not None:
        warn(f"nothing is listening at {servers} ({problem}): {_BROKER_ADVICE}")


def broker_addresses(servers: str) -> list[Address]:
    """Parse addresses that a client has accepted; each can begin with its security protocol."""
    return parse_servers(re.sub(r"\w+://", "", servers))


async def problem_of(addresses: Sequence[Address]) -> str | None:
    """Return why no server can be reached at these addresses; None if one can."""
    problem = "no address"
    for host, port in addresses:
        try:
            async with asyncio.timeout(_PROBE_S):
                _, writer = await open_streams(host, port)
        except TimeoutError:
            problem = "no answer"
        except OSError as error:
            problem = describe_os_error(error)
        else:
            writer.close()
            return None
    return problem
