"""Garbage collection for a process with a large number of long-lived objects.

The objects that a daemon stores (znodes, index entries) are freed by reference counting and are
never part of a cycle. CPython's collector nevertheless visits all of them repeatedly: 0.5 s for a
million znodes, during which no request is answered. Therefore all objects that have survived two
collections are excluded from later ones with `gc.freeze`, which takes no time. The disadvantage is
that a cycle that was excluded while it was in use is never freed. Code that creates cycles, such as
two objects of one connection that refer to each other, must therefore break each cycle when it no
longer needs the objects.

Python 3.14.0 to 3.14.4 have an incremental collector, whose steps leave dead cycles for later
steps. Freezing would keep those forever, so it follows only a full collection there. That is just
as short, because it skips the frozen objects.
"""

import _thread
import gc
import itertools
import sys
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from typing import Any, Final

_YOUNG_OBJECTS: Final = 10_000
"""New container objects, minus deleted ones, that start a collection of the young generation. Such
a collection takes 0.5 ms."""
_YOUNG_ROUNDS: Final = 3
"""Collections of the young generation before the middle one is collected too. That takes about
15 ms if all objects survive."""
_IS_INCREMENTAL: Final = sys.version_info < (3, 14, 5)
_COMPLETE_GENERATION: Final = 2 if _IS_INCREMENTAL else 1
"""The lowest generation whose collection frees all dead cycles that have arisen since a freeze."""
_steps: Final = itertools.count(1)


def set_survivors_aside() -> None:
    """Configure the garbage collector. Call this at the start of the process. Idempotent."""
    gc.set_threshold(_YOUNG_OBJECTS, _YOUNG_ROUNDS, 1_000_000)
    if _on_collection not in gc.callbacks:
        gc.callbacks.append(_on_collection)


def collect_recent() -> None:
    """Free the dead cycles among the objects that are not frozen yet."""
    gc.collect(_COMPLETE_GENERATION if _on_collection in gc.callbacks else 1)


@contextmanager
def without_collections() -> Iterator[None]:
    """Pause the collector during large imports, all of whose objects survive."""
    was_enabled = gc.isenabled()
    gc.disable()
    try:
        yield
    finally:
        if _on_collection in gc.callbacks:
            gc.freeze()
        if was_enabled:
            gc.enable()


@contextmanager
def frozen_allocations() -> Iterator[None]:
    """Keep the collector from visiting the large containers that the block creates."""
    if _on_collection in gc.callbacks:
        collect_recent()  # otherwise the cycles that are garbage now would never be freed
    with without_collections():
        yield


def reuse_large_buffers() -> None:
    """Let the allocator keep up to 16 MiB of freed memory instead of returning it to the system.

    Otherwise each large request causes hundreds of page faults. glibc raises its thresholds when a
    block of this size is freed (mallopt(3), M_MMAP_THRESHOLD); the block is never touched.
    """
    bytes(8 * 1024 * 1024)


def _on_collection(phase: str, info: dict[str, Any]) -> None:
    if phase != "stop":
        return
    if info["generation"] >= _COMPLETE_GENERATION:
        gc.freeze()
    elif _IS_INCREMENTAL and next(_steps) % (_YOUNG_ROUNDS + 1) == 0:
        # No collection can start inside a callback, so a thread starts it right afterwards.
        with suppress(RuntimeError):  # the process is exiting, or has too many threads
            _thread.start_new_thread(gc.collect, ())
