"""The digest describes the state at the end of a session, whatever happens afterwards."""

import pytest

from duolog_protocol.types import Acl
from zkserver.server.verifier import Verifier
from zkserver.tree.digest import SLICE_BYTES, StateDigest, digest_of
from zkserver.tree.snapshot_loading import load_snapshot

from ..core_support import Server


@pytest.mark.parametrize(
    ("field", "value"),
    [("data", b"b"), ("data", None), ("acl", (Acl(1, "world", "anyone"),)), ("version", 1)],
)
def test_one_different_field_changes_the_digest(field: str, value: object) -> None:
    server = Server()
    server.client().create("/a")
    state = server.core.state
    before = digest_of(state)
    setattr(state.tree.nodes["/a"], field, value)
    assert digest_of(state) != before


def test_a_digest_and_a_snapshot_both_ignore_later_writes() -> None:
    server = Server()
    client = server.client()
    for path in ("/a", "/b", "/c"):
        client.create(path, bytes(SLICE_BYTES))
    view = StateDigest(server.core.state)
    snapshot = server.core.begin_snapshot()
    assert view.advance() is None

    client.set("/a", b"1")
    copy = load_snapshot(snapshot.chunks(1_000))
    snapshot.close()
    client.set("/a", b"2")
    client.set("/b", b"3")
    client.delete("/b")
    client.create("/d")

    assert [view.advance() for _ in range(3)] == [None, None, digest_of(copy)]
    assert server.core.state.tree.snapshot is None


def test_one_digest_is_computed_at_a_time() -> None:
    server = Server()
    server.client(timeout_ms=4_000)
    server.client(timeout_ms=10_000)
    state = server.core.state
    first, second = state.sessions
    slices = []
    verifier = Verifier(lambda _, callback: slices.append(callback))

    def answers() -> list[str]:
        return [verifier.answer(state, session_id) for session_id in (first, second, 77)]

    assert answers() == ["waiting", "waiting", "unknown"]
    server.pass_time(15_000)
    assert answers() == ["hashing", "busy", "unknown"]
    slices.pop()()
    assert answers()[0].split()[:3] == ["done", "0x100000003", "4"]
