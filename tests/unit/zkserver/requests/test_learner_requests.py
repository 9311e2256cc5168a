"""How the leader's core processes requests that learners forward."""

import random
from typing import Any

from duolog_protocol.apis import AnyApi
from duolog_protocol.error_codes import ZkErrorCode
from duolog_protocol.types import Acl
from duolog_protocol.zk import zk_messages as zk
from zkserver.requests.config import CoreConfig
from zkserver.requests.ensemble_core import EnsembleCore
from zkserver.requests.ensemble_events import DropLearner, RequestsForwarded, SendToLearner
from zkserver.requests.events import Append, MayApply
from zkserver.tree.session_tracker import session_password
from zkserver.wire.long_requests import encode_fields
from zkserver.wire.quorum_messages import Answers, LongRequest, Requests

NOW_MS, WALL_MS = 1_000, 1_700_000_000_000


class Leader:
    """The core of a leader with several learners."""

    def __init__(self) -> None:
        self.core = EnsembleCore(CoreConfig(), random.Random(1))
        self.numbers: dict[str, int] = {}
        self.last_logged_zxid = 0
        self._take(self.core.lead(1, NOW_MS, WALL_MS))
        self.sync()

    def sync(self) -> None:
        """Commit all logged records and make them durable."""
        if self.last_logged_zxid > self.core.last_applied_zxid:
            self._take(self.core.step(MayApply(self.last_logged_zxid), NOW_MS))

    def connect(self, link: str, session_id: int = 0, password: bytes = bytes(16)) -> Answers:
        """Forward the connect request of a learner's client."""
        message = zk.ConnectRequest(0, 10_000, session_id, password, False)
        return self.forward(link, 0, (zk.CONNECT, message))

    def forward(self, link: str, session_id: int, *requests: tuple[AnyApi, Any]) -> Answers:
        """Forward requests of a learner's client."""
        frames = [api.encode_request(1, message, api.max_version) for api, message in requests]
        number = self._next_number(link, len(frames))
        joined = b"".join(piece for frame in frames for piece in frame)
        return self._answers(link, Requests(number, session_id, (), joined))

    def forward_long(self, link: str, session_id: int, api_key: int, fields: bytes) -> Answers:
        """Forward a request that is too long for a native frame."""
        number = self._next_number(link, 1)
        return self._answers(link, LongRequest(number, session_id, (), api_key, fields))

    def _next_number(self, link: str, count: int) -> int:
        number = self.numbers.get(link, 1)
        self.numbers[link] = number + count
        return number

    def _answers(self, link: str, message: Requests | LongRequest) -> Answers:
        sent = self._take(self.core.step(RequestsForwarded(link, message, WALL_MS), NOW_MS))
        (answers,) = (each.message for each in sent if isinstance(each.message, Answers))
        assert all(isinstance(each.message, Answers) == (each.link == link) for each in sent)
        assert answers.first_number == message[0]
        return answers

    def _take(self, effects: list[Any]) -> list[SendToLearner]:
        for each in effects:
            assert not isinstance(each, DropLearner), each.reason
            if isinstance(each, Append):
                self.last_logged_zxid = each.last_zxid
        return [each for each in effects if isinstance(each, SendToLearner)]


def test_session_can_move_before_the_leader_has_applied_it() -> None:
    """Both followers have applied the new session, but the leader's own disk is slower."""
    leader = Leader()
    (session_id,) = leader.connect("one").zxids
    assert leader.core.last_applied_zxid < session_id
    password = session_password(leader.core.state.secret, session_id)
    moved = leader.connect("two", session_id, password)
    assert moved.failures == ()
    assert moved.zxids == (session_id,)
    leader.sync()
    assert leader.connect("one", session_id, password).failures == ()


def test_session_cannot_move_without_its_password() -> None:
    leader = Leader()
    (session_id,) = leader.connect("one").zxids
    for _ in range(2):
        (failure,) = leader.connect("two", session_id, bytes(16)).failures
        assert "does not exist" in failure.message
        leader.sync()


def test_only_the_invalid_request_of_a_message_fails() -> None:
    leader = Leader()
    (session_id,) = leader.connect("one").zxids
    leader.sync()
    good = (zk.SET_DATA, zk.SetDataRequest("/zookeeper", b"1", -1))
    long_acl = (zk.SET_ACL, zk.SetAclRequest("/a", (Acl(1, "s" * 65, ""),), -1))
    answers = leader.forward("one", session_id, good, long_acl, good)
    last = leader.last_logged_zxid
    assert answers.zxids == (last - 1, last - 1, last)
    (failure,) = answers.failures
    assert (failure.position, failure.is_logged) == (1, False)
    assert failure.code == ZkErrorCode.MARSHALLING_ERROR
    for api_key, fields in (
        (zk.DELETE.key, b""),
        (zk.DELETE.key, b"\xc0"),
        (zk.DELETE.key, encode_fields(("/a",))),
        (zk.DELETE.key, encode_fields(("/a", "b"))),
        (zk.GET_DATA.key, encode_fields(("/a", False))),
        (4711, b""),
    ):
        answers = leader.forward_long("one", session_id, api_key, fields)
        (failure,) = answers.failures
        assert (failure.is_logged, failure.code) == (False, ZkErrorCode.MARSHALLING_ERROR)
    assert leader.last_logged_zxid == last
    assert leader.forward("one", session_id, good).zxids == (last + 1,)
