"""Limits the rate of the links between simulated servers, which `slow_connections` spares."""

import asyncio

from duolog_runtime.net.connection import Link

STEP_SECONDS = 0.05


def thin_out(monkeypatch, bytes_per_second, *classes):
    """Let each link of these classes send at this rate."""
    queues, step_bytes = {}, int(bytes_per_second * STEP_SECONDS)

    def carry(link):
        if not queues[link] or link.closed:
            del queues[link]
            return
        Link.write(link, [bytes(queues[link][:step_bytes])])
        del queues[link][:step_bytes]
        asyncio.get_running_loop().call_later(STEP_SECONDS, carry, link)

    def write(link, pieces):
        is_idle = link not in queues
        queues.setdefault(link, bytearray()).extend(b"".join(pieces))
        if is_idle:
            carry(link)

    for each in classes:
        monkeypatch.setattr(each, "write", write)
        monkeypatch.setattr(each, "write_now", write)
        monkeypatch.setattr(each, "send_now", lambda link, data: write(link, [data]))
