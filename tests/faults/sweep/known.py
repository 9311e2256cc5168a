"""The violations that are bugs of a client. The manual lists each under "Known client bugs".

A bug is recognized by its symptom and by its cause in the trace. A hang is excused only if the
brokers have answered all requests, with no error but the one that the bug itself provokes.
`test_known_bugs.py` plants broker bugs with the same symptoms, which must still be reported.
"""

import re
from collections.abc import Sequence
from typing import Final, NamedTuple

from .outcomes import Harm, Violation

OBSTACLES: Final = "obstacles:"
"""Begins the line of a trace that lists the requests that a stalled program is waiting for."""
_FOUND_OFFSET: Final = r"ListOffsets#\d+ answered OK"
_RESTART: Final = r"(?:restart of \S+ begins|cause: \w+, then restart)"
_FAILED_PRODUCE: Final = (
    rf"Produce#\d+ at [^\n]*\n[^\n]*fault: (?!evict|rebalance)|fault: move\S* output|{_RESTART}"
    r"|new leader of output|cause: \w+, then (?!nothing)"
)
"""A fault or a new leader has made a Produce request fail. Any other error is the broker's own."""


class KnownBug(NamedTuple):
    name: str
    library: str
    """Regular expression for the whole name of the library."""
    harms: set[Harm]
    cause: str
    """Regular expression for the whole trace."""
    symptom: str = ""
    """Regular expression for the text of the violation."""
    obstacle: str = ""
    """The request and its error that the client repeats while it hangs."""

    def explains(self, violation: Violation, trace: Sequence[str]) -> bool:
        """Return whether a violation has this bug's symptom and cause."""
        if violation.harm not in self.harms or not re.search(self.symptom, violation.text):
            return False
        if violation.harm is Harm.HUNG and _obstacles_in(trace) - {self.obstacle}:
            return False
        return re.search(self.cause, "\n".join(trace), re.DOTALL) is not None


def _obstacles_in(trace: Sequence[str]) -> set[str]:
    lists = [line.partition(OBSTACLES)[2] for line in trace if OBSTACLES in line]
    return set(lists[-1].split()) if lists else set()


def _last(api: str, errors: str) -> str:
    """Return a pattern for a request that has failed, and that the client never repeats."""
    return rf"{api}#\d+ answered [^\n]*({errors})(?!.*\.{api}#)"


KNOWN_BUGS: Final = (
    # https://github.com/confluentinc/librdkafka/issues/5586
    KnownBug(
        name="no retry of OffsetFetch",
        library="librdkafka.*",
        harms={Harm.HUNG},
        cause=_last("OffsetFetch", "NOT_COORDINATOR|COORDINATOR_NOT_AVAILABLE"),
    ),
    # https://github.com/confluentinc/librdkafka/issues/5511
    KnownBug(
        name="unsent TxnOffsetCommit",
        library="librdkafka.*",
        harms={Harm.HUNG},
        cause=rf"{_RESTART}.*AddOffsetsToTxn#\d+ answered OK(?!.*\.TxnOffsetCommit#)",
    ),
    # `rd_kafka_toppar_handle_Offset` in src/rdkafka_partition.c starts another lookup when one at
    # a former leader ends, even if the partition has its position by then.
    KnownBug(
        name="repeated offset reset",
        library="librdkafka.*",
        harms={Harm.DUPLICATED},
        symptom="occur twice",
        cause=rf"{_FOUND_OFFSET}((?!OffsetFetch#|OFFSET_OUT_OF_RANGE).)*{_FOUND_OFFSET}",
    ),
    # `_update_fetch_positions` in consumer/fetcher.py retries without refreshing the metadata.
    KnownBug(
        name="ListOffsets at a former leader",
        library="aiokafka",
        harms={Harm.HUNG},
        cause=r"ListOffsets#\d\d at \S+, which is not the leader(?!.*\.Fetch#)",
        obstacle="ListOffsets:NOT_LEADER_OR_FOLLOWER",
    ),
    # `_find_coordinator` in producer/sender.py doesn't retry after KafkaConnectionError. The
    # request may still wait behind the one whose connection the fault closes.
    KnownBug(
        name="no retry of FindCoordinator",
        library="aiokafka",
        harms={Harm.FAILED},
        symptom="KafkaConnectionError",
        cause=rf"producer\.\S+ at [^\n]*\n[^\n]*fault: (disconnect|move-after)|{_RESTART}",
    ),
    # `_do_fetch_commit_offsets` in consumer/group_coordinator.py reads only the partitions' errors.
    KnownBug(
        name="ignored error of OffsetFetch",
        library="aiokafka",
        harms={Harm.DUPLICATED},
        cause=r"Commit#.*OffsetFetch#\d+ answered \w*COORDINATOR((?!OffsetFetch#).)*ListOffsets#",
    ),
    # protocol/commit.py ends at version 3 of OffsetFetch, which has no `require_stable` (KIP-447).
    KnownBug(
        name="unstable offsets",
        library="aiokafka",
        harms={Harm.DUPLICATED},
        symptom="occur twice",
        cause=r"OffsetFetch#\d+ ignores the offsets of an open transaction",
    ),
    # `_maybe_send_pending_request` in producer/sender.py forgets its request if connecting raises.
    KnownBug(
        name="dropped request to the coordinator",
        library="kafka-python",
        harms={Harm.HUNG},
        cause=rf"{_RESTART}.*program: logged [^\n]*exception when trying to find a node",
    ),
    # `CommitRequestManager.OffsetFetchRequestState` passes the error on instead of rejoining.
    KnownBug(
        name="eviction before OffsetFetch",
        library="Java",
        harms={Harm.FAILED},
        symptom="UnknownMemberIdException",
        cause=rf"(fault: (evict|move)|{_RESTART}).*OffsetFetch#\d+ answered UNKNOWN_MEMBER_ID",
    ),
    # `isAbortableCommitErr` in pkg/kgo/txn.go lacks these two retriable errors.
    KnownBug(
        name="no retry of TxnOffsetCommit",
        library="franz-go",
        harms={Harm.FAILED},
        symptom="commit transaction offsets: .*(REQUEST_TIMED_OUT|UNKNOWN_TOPIC_OR_PARTITION)",
        cause=r"fault: \S+ (REQUEST_TIMED_OUT|UNKNOWN_TOPIC_\w+).*TxnOffsetCommit#\d+ answered \1",
    ),
    # `mergeTopicPartitions` in pkg/kgo/metadata.go never adopts the new id of a topic.
    KnownBug(
        name="recreated topic",
        library="franz-go",
        harms={Harm.FAILED, Harm.HUNG},
        symptom="UNKNOWN_TOPIC_ID",
        cause=r"cause: \w*new_topic",
    ),
    # src/producer/eosManager/index.js and src/cluster/index.js pass these errors on.
    KnownBug(
        name="no retry of EndTxn, InitProducerId or Metadata",
        library="KafkaJS.*",
        harms={Harm.FAILED},
        symptom="(?i)connection|COORDINATOR|LOAD_IN_PROGRESS|CONCURRENT_TRANS|UNKNOWN_TOPIC",
        cause=(
            r"(EndTxn#\d+|InitProducerId#\d+|Metadata#1) at [^\n]*\n[^\n]*fault: (?!evict|rebal)"
            rf"|new leader of transaction|{_RESTART}"
        ),
    ),
    # src/producer/sendMessages.js partitions the records again for a retry, and takes back the
    # sequence numbers of partitions that have stored theirs.
    KnownBug(
        name="retry of several partitions or of records without keys",
        library="KafkaJS without keys",
        harms={Harm.LOST, Harm.REORDERED, Harm.DUPLICATED},
        cause=_FAILED_PRODUCE,
    ),
    # async_producer.go gives retried records other sequence numbers. Version 1.47 fixes that.
    KnownBug(
        name="retry with other sequence numbers",
        library="Sarama 1.45",
        harms=set(Harm) - {Harm.OPEN_TRANSACTION},
        cause=_FAILED_PRODUCE,
    ),
)


def known_bug(library: str, violation: Violation, trace: Sequence[str]) -> KnownBug | None:
    """Return the bug of a library that explains a violation."""
    for bug in KNOWN_BUGS:
        if re.fullmatch(bug.library, library) and bug.explains(violation, trace):
            return bug
    return None
