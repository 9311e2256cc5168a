"""Chooses the error of a call on several items, such as topics, partitions or groups.

Programs ignore "exists" when they set up, and "does not exist" when they clean up. A call therefore
handles all its items, and raises one of these errors only if nothing else has failed.
"""

from copy import copy
from typing import Final, Self

from duolog_protocol.error_codes import KafkaErrorCode
from duolog_protocol.errors import Error, broker_error, broker_error_about

_HARMLESSNESS: Final[dict[int, int]] = {
    KafkaErrorCode.UNKNOWN_TOPIC_OR_PARTITION: 1,
    KafkaErrorCode.GROUP_ID_NOT_FOUND: 1,
    KafkaErrorCode.UNKNOWN_MEMBER_ID: 1,
    KafkaErrorCode.TRANSACTIONAL_ID_NOT_FOUND: 1,
    KafkaErrorCode.NO_REASSIGNMENT_IN_PROGRESS: 1,
    KafkaErrorCode.INVALID_PARTITIONS: 2,  # also means that the partitions exist
    KafkaErrorCode.TOPIC_ALREADY_EXISTS: 3,
}


class Outcomes:
    """A block that collects a result for each item, and raises the worst error at its end.

    That error names all failed items. With `is_write`, it is definite only if no item succeeded.
    """

    def __init__(self, *, is_write: bool = False) -> None:
        self._is_write = is_write
        self._success_count = 0
        self._failures: list[tuple[str, Error]] = []
        self._by_topic: dict[str, Error] = {}

    def add(self, item: str, code: int, text: str | None = None, *, topic: str = "") -> bool:
        """Record a broker's result, and return whether it is a success."""
        if code:
            self.fail(item, broker_error(code, text) if text else broker_error_about(code, item))
            if topic:
                self._by_topic[topic] = copy(self._failures[-1][1])
        else:
            self._success_count += 1
        return not code

    def fail(self, item: str, error: Error) -> None:
        """Record the error of an item."""
        self._failures.append((item, error))

    def __enter__(self) -> Self:
        return self

    def __exit__(self, _kind: object, raised: BaseException | None, _trace: object) -> None:
        if isinstance(raised, Error):
            self.fail("", raised)
        elif raised is not None:
            return
        if not self._failures:
            return
        if len(self._failures) + self._success_count == 1:
            _, error = self._failures[0]
            if self._by_topic:
                vars(error)["_by_topic"] = self._by_topic
            raise error

        failures = sorted(self._failures, key=lambda failure: _rank(failure[1]))
        worst = copy(failures[0][1])  # other calls may get the same error of a connection
        texts = [_naming(item, str(error)) for item, error in failures]
        worst.args = ("; ".join(dict.fromkeys(texts)),)
        has_changed = self._is_write and self._success_count > 0
        worst.definite = not has_changed and all(error.definite for _, error in failures)
        vars(worst)["_by_topic"] = self._by_topic
        raise worst from failures[0][1].__cause__


def failures_by_topic(error: Error) -> dict[str, Error]:
    """Return the error of each failed topic; nothing if a request has failed as a whole."""
    failures: dict[str, Error] = vars(error).get("_by_topic", {})
    return failures


def _rank(error: Error) -> tuple[int, bool]:
    return _HARMLESSNESS.get(getattr(error, "code", 0), 0), error.retriable


def _naming(item: str, text: str) -> str:
    return text if item.lower() in text.lower() else f"{item}: {text}"
