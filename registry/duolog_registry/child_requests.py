"""The child's side of a `ChildProcess`: requests arrive on stdin, and answers leave on stdout."""

import sys
from collections.abc import Iterator
from typing import Any, Final, NoReturn

import msgpack

READY: Final = b"\0ready\0"
"""Precedes the answers. A child that ends without it has failed to start."""
OWN_FAILURE_STATUS: Final = 70
"""Exit status of a child that cannot do its work, through no fault of the request."""


def read_requests() -> Iterator[Any]:
    """Report that this process has started, and yield the requests until stdin ends."""
    sys.stdout.flush()  # a `sitecustomize` may have printed something
    sys.stdout.buffer.write(READY)
    sys.stdout.buffer.flush()
    while head := sys.stdin.buffer.read(4):
        yield msgpack.unpackb(sys.stdin.buffer.read(int.from_bytes(head)), use_list=False)


def give_up(reason: str) -> NoReturn:
    """End this process because of its own trouble, such as a full disk."""
    print(reason, file=sys.stderr, flush=True)
    sys.exit(OWN_FAILURE_STATUS)


def write_answer(answer: bytes) -> None:
    """Send the encoded answer to the latest request."""
    sys.stdout.buffer.write(len(answer).to_bytes(4) + answer)
    sys.stdout.buffer.flush()
