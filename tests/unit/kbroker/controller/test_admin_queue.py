"""What the queue of administrative requests answers while its broker stops."""

import asyncio

import pytest

from duolog_protocol.errors import NotControllerError
from kbroker.controller.admin_queue import AdminQueue, Job


@pytest.fixture
def queue():
    return AdminQueue(lambda: None, lambda _error: -1, lambda: False)


async def submit(queue, *items, **options):
    """Queue a request whose items succeed with the code 0, and return its task."""

    async def work(part):
        return [0] * len(part)

    job = Job(items, work, lambda _item, code, _text: code, **options)
    task = asyncio.create_task(queue.submit(job))
    await asyncio.sleep(0)
    return task


async def test_a_leaving_controller_finishes_its_requests_and_still_changes_settings(queue):
    begun = await submit(queue, "a")
    leaving = asyncio.create_task(queue.leave())
    with pytest.raises(NotControllerError):
        await (await submit(queue, "b"))
    setting = await submit(queue, "c", needs_controller=False)

    finishing = asyncio.create_task(queue.finish())
    with pytest.raises(NotControllerError):
        await (await submit(queue, "d", needs_controller=False))
    assert not (leaving.done() or finishing.done())

    while queue.can_step:
        await queue.step()
    assert await asyncio.gather(begun, setting, leaving, finishing) == [(0,), (0,), None, None]


async def test_only_a_request_that_has_begun_times_out_when_the_queue_is_closed(queue):
    begun = await submit(queue, "a", "b")
    waiting = await submit(queue, "c")
    await queue.step()
    queue.close()
    assert await begun == (0, 7)
    with pytest.raises(NotControllerError):
        await waiting
