"""When a broker tells its followers that it is cut off from the metadata."""

import pytest

from duolog_protocol.error_codes import KafkaErrorCode as Code
from kbroker.replication.pure.leader_disputes import LeaderDisputes

UNKNOWN = Code.UNKNOWN_TOPIC_OR_PARTITION


def answer_after(refusals, code=UNKNOWN, *, is_zkserver_failing=True, backoff_ms=1_000):
    """Refuse the given partition at each given time, and return the code of the next refusal."""
    disputes = LeaderDisputes()
    for now_ms in range(0, max(refusals) + 1, 500):
        if now_ms in refusals:
            disputes.on_error(refusals[now_ms], code)
        disputes.on_tick(
            now_ms, timeout_ms=3_000, backoff_ms=backoff_ms, is_zkserver_failing=is_zkserver_failing
        )
    return disputes.on_error("a", code)


@pytest.mark.parametrize(
    "code",
    [UNKNOWN, Code.NOT_LEADER_OR_FOLLOWER, Code.UNKNOWN_LEADER_EPOCH, Code.FENCED_LEADER_EPOCH],
)
def test_a_broker_cut_off_from_zkserver_soon_rejects_followers_with_broker_not_available(code):
    assert answer_after({0: "a", 1_000: "a"}, code) == code
    assert answer_after({0: "a", 1_500: "a"}, code) == Code.BROKER_NOT_AVAILABLE


def test_a_broker_that_reaches_zkserver_never_tells_followers_it_is_unavailable():
    assert answer_after({0: "a", 1_500: "a"}, is_zkserver_failing=False) == UNKNOWN


def test_a_storage_error_does_not_count_as_a_disagreement_about_the_leader():
    assert answer_after({0: "a", 1_500: "a"}, Code.KAFKA_STORAGE_ERROR) == Code.KAFKA_STORAGE_ERROR


def test_brief_disagreements_about_the_leader_in_separate_elections_do_not_add_up():
    assert answer_after({0: "a", 1_000: "b", 2_000: "c"}) == UNKNOWN
    assert answer_after({0: "a", 5_000: "a"}) == UNKNOWN


def test_a_disagreement_about_the_leader_is_remembered_across_a_long_fetch_backoff():
    assert answer_after({0: "a", 5_000: "a"}, backoff_ms=5_000) == Code.BROKER_NOT_AVAILABLE
