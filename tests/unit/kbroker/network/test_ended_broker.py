"""A request can arrive on a new connection just after the tasks of the broker have ended."""

import asyncio
import inspect
from unittest.mock import Mock

from duolog_runtime.logs import RecordingLogger
from kbroker.network.connections import Connections
from kbroker.network.limits import Limits


async def test_its_connection_and_its_handler_are_closed():
    limits = Limits(
        max_connections=1,
        max_connections_per_ip=1,
        max_frame_bytes=99,
        max_in_flight=1,
        max_unsent_bytes=99,
    )
    async with asyncio.TaskGroup() as tasks:
        connections = Connections(asyncio.get_running_loop(), tasks, limits, RecordingLogger())
    request, handler = Mock(), asyncio.Event().wait()
    connections.run_later(request, handler, 0)
    request.link.abort.assert_called_once_with()
    assert inspect.getcoroutinestate(handler) == inspect.CORO_CLOSED
