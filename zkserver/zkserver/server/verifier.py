"""Hashes this server's state on request, so that `duolog zk status --verify` can compare members.

All members must hash the state at the same zxid. The command therefore opens a session, names it to
each member with the four-letter word `vrfy`, and closes it. Each member starts when it applies the
end of that session, which needs no new kind of transaction. Repeating the word shows progress:

    unknown   this server has no such session, or not yet
    waiting   the session is still open
    hashing   the digest is being computed, one slice per turn of the event loop
    busy      the session ended while another digest was being computed
    done      followed by the zxid, the number of znodes and the digest
"""

from collections.abc import Callable
from functools import partial
from typing import Final

from duolog_runtime.daemon.heap import frozen_allocations

from ..tree.digest import StateDigest
from ..tree.state import ReplicatedState

MAX_RESULTS: Final = 16


class Verifier:
    """Computes one digest at a time, and remembers the latest results."""

    def __init__(self, call_later: Callable[[int, Callable[[], None]], None]) -> None:
        """`call_later` runs a callback after a time in ms, unless the server has stopped."""
        self._call_later = call_later
        self._is_hashing = False
        self._results: dict[int, str] = {}

    def answer(self, state: ReplicatedState, session_id: int) -> str:
        """Request a digest of the state at the end of a session, and return its progress."""
        if session_id in self._results:
            return self._results[session_id]
        if session_id not in state.sessions:
            return "unknown"

        state.on_session_closed[session_id] = partial(self._begin, state, session_id)
        return "waiting"

    def _begin(self, state: ReplicatedState, session_id: int) -> None:
        if self._is_hashing:
            self._report(session_id, "busy")
            return

        self._is_hashing = True
        self._report(session_id, "hashing")
        with frozen_allocations():  # the view lists all nodes
            view = StateDigest(state)
        self._call_later(0, partial(self._advance, view, session_id))

    def _advance(self, view: StateDigest, session_id: int) -> None:
        digest = view.advance()
        if digest is None:
            self._call_later(0, partial(self._advance, view, session_id))
            return

        self._is_hashing = False
        self._report(session_id, f"done {view.zxid:#x} {view.node_count} {digest.hex()}")

    def _report(self, session_id: int, result: str) -> None:
        self._results[session_id] = result
        if len(self._results) > MAX_RESULTS:
            del self._results[next(iter(self._results))]
