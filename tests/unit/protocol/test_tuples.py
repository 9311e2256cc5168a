"""Named tuples behave like those of the standard library."""

import inspect
import pickle
import typing

import pytest

from duolog_protocol import tuples
from duolog_protocol.types import TopicPartition


def define(base):
    class Point(base):
        """A place."""

        x: int
        index: str = "a"

        @property
        def twice(self):
            return 2 * self.x

    return Point


@pytest.mark.parametrize(
    "use",
    [
        lambda cls: (cls(1), cls(index="b", x=2), cls._make([1, 2]), cls(3).twice, cls(3).index),
        lambda cls: (repr(cls(1)), cls(1)._asdict(), cls(1)._replace(index="c"), hash(cls(1))),
        lambda cls: (
            cls._fields,
            cls._field_defaults,
            cls.__match_args__,
            cls.__doc__,
            cls.__bases__,
        ),
        lambda cls: (str(inspect.signature(cls)), typing.get_type_hints(cls)),
        lambda cls: hasattr(cls(1), "__dict__"),
    ],
)
def test_results_are_equal(use):
    assert use(define(tuples.NamedTuple)) == use(define(typing.NamedTuple))


def test_wrong_uses_are_refused():
    point = define(tuples.NamedTuple)
    with pytest.raises(TypeError, match=r"Point.__new__\(\) missing 1 .* argument: 'x'"):
        point()
    with pytest.raises((ValueError, TypeError), match=r"unexpected field names: \['y'\]"):
        point(1)._replace(y=1)
    with pytest.raises(AttributeError):
        point(1).x = 2
    with pytest.raises(TypeError, match="without a default"):

        class Wrong(tuples.NamedTuple):
            x: int = 0
            y: int


def test_a_tuple_can_be_pickled():
    copy = pickle.loads(pickle.dumps(TopicPartition("t", 1)))
    assert (type(copy), copy) == (TopicPartition, ("t", 1))
