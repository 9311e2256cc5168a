"""Checks and converts the arguments of public calls.

An argument that takes a collection also accepts a single value. This needs care, because Python
iterates over the characters of a string and over the fields of a `TopicPartition`: a call with one
topic name would otherwise act on each letter.
"""

from collections.abc import Iterable, Mapping
from contextlib import suppress
from operator import index
from types import CoroutineType
from typing import Any, Final

from duolog_protocol.errors import BadArgumentsError
from duolog_protocol.types import OPEN_ACL_UNSAFE, Acl, TopicPartition

Names = str | Iterable[str]
Partitions = TopicPartition | Iterable[TopicPartition]
Acls = Acl | Iterable[Acl]
HeaderValue = bytes | str | None
Headers = Mapping[str, HeaderValue] | Iterable[tuple[str, HeaderValue]]
FIRST_RECENT_SECOND: Final = 10**9
RECENT_SECONDS_END: Final = 10**10
"""The values of `time.time()` from 2001 to 2286. As milliseconds, they lie in early 1970."""


class ArgumentTypeError(TypeError):
    """The client refuses the type of an argument. `Consumer.run` blames the program for it."""


class SecondsError(ValueError):
    """A time in seconds was given as milliseconds. `Consumer.run` blames the program for it."""


class _ExactMs(int):
    """A time that only looks like seconds."""


def names(what: str, given: Names) -> tuple[str, ...]:
    """Return the names as a tuple. `what` is the name of the argument. Raises TypeError."""
    return several(what, given, str)


def several[T](what: str, given: Any, *kinds: type[T]) -> tuple[T, ...]:
    """Return one value, or a collection of them, as a tuple.

    Raises TypeError unless each value has one of the types `kinds`.
    """
    if isinstance(given := plain(given), kinds):
        return (given,)
    allowed = " or ".join([each.__name__ for each in kinds])
    rule = f"{what} must be {allowed}, or a list of them"
    if isinstance(given, str | bytes | bytearray | Mapping) or not isinstance(given, Iterable):
        raise ArgumentTypeError(f"{rule}, got {type(given).__name__} {given!r}")
    found = tuple(map(plain, given))
    for each in found:
        if not isinstance(each, kinds):
            raise ArgumentTypeError(f"{rule}, got a list with {type(each).__name__} {each!r}")
    return found


def one_name(what: str, given: object) -> str:
    """Return the name. Raises TypeError unless it is a string."""
    if not isinstance(given, str):
        raise ArgumentTypeError(f"{what} must be str, got {type(given).__name__} {given!r}")
    return given


def entries[K, V](what: str, given: Mapping[K, V]) -> Iterable[tuple[K, V]]:
    """Return the items of a mapping. Raises TypeError for another value, such as a list."""
    if not isinstance(given, Mapping):
        raise ArgumentTypeError(f"{what} must be a dict, got {type(given).__name__} {given!r}")
    return given.items()


def flag(what: str, given: object) -> bool:
    """Return a boolean. Raises TypeError for text, because even "false" counts as true."""
    if isinstance(given, (str, bytes)):
        raise ArgumentTypeError(
            f"{what} must be True or False, got {type(given).__name__} {given!r}"
        )
    return bool(given)


def plain(given: Any) -> Any:
    """Return an integer of another library, such as numpy, as an int; other values as they are."""
    if not isinstance(given, int) and hasattr(given, "__index__"):
        with suppress(TypeError):  # an array has that method too
            return index(given)
    return given


def integer(what: str, given: object) -> int:
    """Return an offset, a version or a count. Raises TypeError."""
    number = plain(given)
    if isinstance(number, bool) or not isinstance(number, int):
        raise ArgumentTypeError(f"{what} must be int, got {type(given).__name__} {given!r}")
    return number


def znode_version(given: object) -> int:
    """Return the argument `version`. Raises BadArgumentsError."""
    try:
        return integer("version", given)
    except TypeError as error:
        raise BadArgumentsError(f"{error}: -1 matches any version") from None


def time_ms(what: str, given: object) -> int:
    """Return a time in ms without its fraction. Raises TypeError, ValueError."""
    number = plain(given)
    if isinstance(number, bool) or not isinstance(number, int | float):
        rule = f"{what} must be ms since 1970, such as time.time() * 1000"
        raise ArgumentTypeError(f"{rule}, got {type(given).__name__} {given!r}")
    whole_ms = whole_number(what, number) or 0
    if FIRST_RECENT_SECOND <= whole_ms < RECENT_SECONDS_END and type(given) is not _ExactMs:
        raise SecondsError(
            f"{what} is {given}, which as ms lies in 1970: multiply a time in seconds by 1000"
        )
    return whole_ms


def exact_ms(given: Any) -> Any:
    """Let `time_ms` accept a time whose unit is certain, such as that of a stored record."""
    if type(given) is int and FIRST_RECENT_SECOND <= given < RECENT_SECONDS_END:
        return _ExactMs(given)
    return given


def whole_number(what: str, given: float | None) -> int | None:
    """Return a number without its fraction, or None. Raises TypeError, ValueError."""
    if given is None or type(given) is int:
        return given
    if isinstance(given := plain(given), bool) or not isinstance(given, int | float):
        raise ArgumentTypeError(
            f"{what} must be a number or None, got {type(given).__name__} {given!r}"
        )
    if given - given != 0:
        raise ValueError(f"{what} must be finite, got {given}")
    return int(given)


def one_partition(given: Any) -> TopicPartition:
    """Return any pair of a topic and a number as a partition. Raises TypeError."""
    with suppress(TypeError, ValueError):
        topic, number = given
        if isinstance(topic, str):
            return TopicPartition(topic, index(number))
    raise _no_partition(given)


def partitions(given: Partitions) -> tuple[TopicPartition, ...]:
    """Return one partition or a collection of them as a tuple. Raises TypeError.

    A tuple `(topic, number)` is a partition, too.
    """
    if isinstance(given, tuple) and len(given) == 2 and isinstance(given[0], str):
        return (one_partition(given),)
    if isinstance(given, str | bytes) or not isinstance(given, Iterable):
        raise _no_partition(given)
    return tuple(map(one_partition, given))


def each_partition(given: tuple[Partitions, ...]) -> tuple[TopicPartition, ...]:
    """Return the partitions of a call that takes them as arguments or as one list."""
    return partitions(given[0] if len(given) == 1 else given)  # type: ignore[arg-type]


def offsets_of(given: Mapping[TopicPartition, int]) -> dict[TopicPartition, int]:
    """Return a copy of the argument `offsets`. Raises TypeError."""
    return {one_partition(tp): integer("an offset", at) for tp, at in entries("offsets", given)}


def acl_entries(given: Acls) -> tuple[Acl, ...]:
    """Return one ACL entry or a collection of them as a tuple. Raises TypeError."""
    return given if given is OPEN_ACL_UNSAFE else several("acl", given, Acl)


def credentials(given: Any) -> list[tuple[str, bytes]]:
    """Return one (scheme, credential) pair or a collection of them as a list. Raises TypeError."""
    pairs = (given,) if isinstance(given, tuple) and _is_credential(given) else given
    found: list[tuple[str, bytes]] = []
    for pair in pairs:
        if not _is_credential(pair):
            raise ArgumentTypeError("auth_data must be a list of (scheme, credential) pairs")
        scheme, credential = pair
        found.append((scheme, credential.encode() if isinstance(credential, str) else credential))
    return found


def refuse_coroutine(what: str, result: object) -> None:
    """Raise TypeError if a function has returned a coroutine that the caller cannot await."""
    if isinstance(result, CoroutineType):  # a task runs by itself
        result.close()
        raise ArgumentTypeError(
            f"{what} must not return a coroutine: {result.__qualname__} has not run"
        )


def listener_methods(listener: object) -> dict[str, Any]:
    """Return the methods of a rebalance listener by name. Raises TypeError if it has none."""
    method_names = ("on_partitions_assigned", "on_partitions_revoked", "on_partitions_lost")
    found = {name: method for name in method_names if (method := getattr(listener, name, None))}
    if listener is not None and not found:
        raise ArgumentTypeError(
            f"the listener {listener!r} would never be called: pass a ConsumerRebalanceListener, "
            f"with one of the methods {', '.join(method_names)}"
        )
    return found


def comma_separated(what: str, given: Names | None) -> str | None:
    """Return names as one text, which may have been the argument. Raises TypeError."""
    return None if given is None else ",".join(names(what, given))


def _no_partition(given: object) -> TypeError:
    rule = "a partition must be TopicPartition(topic, number)"
    return ArgumentTypeError(f"{rule}, got {type(given).__name__} {given!r}")


def _is_credential(given: object) -> bool:
    return (
        isinstance(given, tuple | list)
        and len(given) == 2
        and isinstance(given[0], str)
        and isinstance(given[1], str | bytes)
    )
