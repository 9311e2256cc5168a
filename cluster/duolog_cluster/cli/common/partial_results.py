"""Reports a command that has succeeded only in part, for example for some of several topics.

The command prints what has succeeded and what has failed, and exits with status 1.
"""

from collections.abc import Awaitable, Callable, Iterator, Sequence
from contextlib import contextmanager, suppress
from typing import Final

from duolog import Admin, AuthorizationError, Error, UnknownTopicOrPartitionError
from duolog_protocol.errors import BrokerError

from ..output import print_line
from ..remedies import with_remedy
from .notices import say

_PROBE_S: Final = 2.0


async def for_each(names: Sequence[str], act: Callable[[str], Awaitable[str | None]]) -> None:
    """Print what `act` reads for each name. Raises Error at the end if a name has failed.

    A refused name does not stop the others. Any other error does, because each would wait for it.
    """
    left = list(dict.fromkeys(names))
    failures: list[str] = []
    while left:
        name = left.pop(0)
        try:
            if text := await act(name):
                print_line(text)
        except Error as error:
            if len(names) == 1:
                raise
            text = with_remedy(str(error), error)
            failures.append(text if repr(name) in text else f"{name}: {text}")
            is_refused = isinstance(error, BrokerError) and not error.retriable
            if left and not (is_refused or isinstance(error, UnknownTopicOrPartitionError)):
                failures.append(f"not attempted: {', '.join(left)}")
                break
    if failures:
        raise Error("; ".join(failures))


@contextmanager
def in_parts(count: int, check: str) -> Iterator[None]:
    """Add to the error of a request with `count` independent changes that others may be done.

    A count of 0 means that the brokers choose the changes.
    """
    try:
        yield
    except BrokerError as error:
        if count == 1:
            raise
        text = with_remedy(str(error), error)
        raise Error(f"{text}; other changes may have been made: see `{check}`") from error


async def require_coordinators(admin: Admin, topic: str) -> None:
    """Raise Error if a list lacks the entries of an offline partition of this internal topic."""
    try:
        (found,) = await admin.describe_topics([topic])
    except UnknownTopicOrPartitionError, AuthorizationError:
        return
    if count := sum(each.leader_id < 0 for each in found.partitions):
        raise Error(
            f"the list may be partial, because {count} of {len(found.partitions)} partitions of "
            f"{topic} have no leader: see `duolog cluster health`"
        )


async def explain_empty_list(admin: Admin, noun: str, *, as_json: bool) -> None:
    """Print a notice if the brokers deny this user a request, and so may have hidden entries."""
    with suppress(Error):
        try:
            await admin.list_partition_reassignments(timeout=_PROBE_S)
        except AuthorizationError:
            say(
                f"{noun}s that this user is not authorized to describe are not listed",
                as_json=as_json,
            )
