"""The thread of a test server ends as a process does."""

import asyncio
import socket
from concurrent.futures import ThreadPoolExecutor

from duolog_cluster.testing.servers.server_thread import ServerThread


def test_the_end_of_the_thread_closes_a_connection_that_its_server_has_left_open():
    with socket.create_server(("127.0.0.1", 0)) as listener, ThreadPoolExecutor(1) as pool:
        thread = ServerThread("broker")
        thread.call(thread.loop.create_connection(asyncio.Protocol, *listener.getsockname()))
        with listener.accept()[0] as peer:
            ending = pool.submit(thread.close)
            peer.settimeout(20)
            assert peer.recv(1) == b""
            ending.result()
    assert thread.loop.is_closed()
