"""Answers to the hello of another server: a welcome, or a refusal with its reason."""

import pytest

from duolog_protocol.errors import DecodeError, PeerRefusedError, RemoteProtocolError
from zkserver.wire.peer_decoder import PeerDecoder
from zkserver.wire.peer_handshake import answer_hello, check_answer, refuse_invalid_hello
from zkserver.wire.quorum_codec import encode_message
from zkserver.wire.quorum_messages import (
    HANDSHAKE_VERSION,
    MAX_REFUSAL_BYTES,
    PEER_VERSION,
    PeerHello,
    PeerPurpose,
    PeerRefusal,
    PeerWelcome,
    RefusalReason,
)

HELLO = PeerHello(2, 0xE5, PeerPurpose.ELECTION, PEER_VERSION)


def answer(hello: PeerHello) -> PeerWelcome | PeerRefusal:
    """Return the answer of server 1 in ensemble 0xe5, which has the servers 1 to 3."""
    reply = answer_hello(hello, 1, 0xE5, (2, 3), PEER_VERSION)
    frame = b"".join(encode_message(reply, 0, HANDSHAKE_VERSION))
    ((read, _),) = PeerDecoder(hello.purpose).feed(frame)
    assert read == reply
    return reply


def test_a_server_of_the_ensemble_is_welcome() -> None:
    for server_id in (2, 3):
        reply = answer(HELLO._replace(server_id=server_id))
        assert reply == PeerWelcome(1, PEER_VERSION)
        check_answer(reply, 1, PEER_VERSION)


def test_a_newer_server_gets_the_highest_version_of_this_one() -> None:
    assert answer(HELLO._replace(version=32767)) == PeerWelcome(1, PEER_VERSION)


def test_too_old_a_server_is_refused() -> None:
    assert answer(HELLO._replace(version=2)).reason == RefusalReason.TOO_OLD
    with pytest.raises(RemoteProtocolError, match="too old"):
        check_answer(PeerWelcome(1, 2), 1, PEER_VERSION)


@pytest.mark.parametrize(
    ("hello", "reason"),
    [
        (HELLO._replace(ensemble_id=0xE6), RefusalReason.WRONG_ENSEMBLE),
        (HELLO._replace(ensemble_id=(1 << 64) - 1, server_id=9), RefusalReason.WRONG_ENSEMBLE),
        (HELLO._replace(server_id=4), RefusalReason.NOT_A_MEMBER),
        (HELLO._replace(server_id=1), RefusalReason.SAME_ID),
    ],
)
def test_a_refusal_gives_the_reason(hello: PeerHello, reason: RefusalReason) -> None:
    reply = answer(hello)
    assert isinstance(reply, PeerRefusal) and reply.reason == reason
    with pytest.raises(PeerRefusedError, match=reply.message) as caught:
        check_answer(reply, 1, PEER_VERSION)
    assert (caught.value.server_id, caught.value.reason) == (1, reason)


def test_a_refusal_does_not_reveal_the_ensemble_id() -> None:
    reply = answer(HELLO._replace(ensemble_id=0x77))
    assert isinstance(reply, PeerRefusal) and "0xe5" not in reply.message


def test_the_message_of_a_refusal_is_truncated_to_the_limit() -> None:
    for text in ("short", "x" * 2000, "é" * 2000, "x" + "é" * 2000):
        reply = refuse_invalid_hello(DecodeError(text))
        assert reply.reason == RefusalReason.NOT_A_HELLO
        assert text.startswith(reply.message)
        assert len(reply.message.encode()) >= min(len(text), MAX_REFUSAL_BYTES - 1)
        PeerDecoder(PeerPurpose.LEARNER).feed(b"".join(encode_message(reply, 0, HANDSHAKE_VERSION)))


def test_a_welcome_with_a_wrong_id_or_version_is_refused() -> None:
    with pytest.raises(RemoteProtocolError, match="server 1 answered at the address of server 3"):
        check_answer(PeerWelcome(1, PEER_VERSION), 3, PEER_VERSION)
    with pytest.raises(RemoteProtocolError, match=f"chose version {PEER_VERSION + 1}"):
        check_answer(PeerWelcome(1, PEER_VERSION + 1), 1, PEER_VERSION)


def test_a_refusal_with_an_unknown_reason_is_decoded() -> None:
    frame = b"".join(encode_message(PeerRefusal(77, "not on Sundays"), 0, HANDSHAKE_VERSION))
    ((reply, _),) = PeerDecoder(PeerPurpose.ELECTION).feed(frame)
    assert isinstance(reply, PeerRefusal)
    with pytest.raises(PeerRefusedError, match="reason 77: not on Sundays"):
        check_answer(reply, 1, PEER_VERSION)
