"""A replacement for `typing.NamedTuple` that defines a class in a fifth of the time.

The servers define 450 named tuples. The standard library compiles code for each of them and for
each of their annotations, which would take a third of the servers' import time. Here, all classes
with the same number of fields share the parts of one `collections.namedtuple`. Generic classes are
not supported.
"""

from annotationlib import Format, get_annotations
from collections import namedtuple
from functools import cache
from types import FunctionType
from typing import TYPE_CHECKING, Any

__all__ = ["NamedTuple"]


@cache
def _template(count: int) -> Any:
    return namedtuple("Template", [f"field{at}" for at in range(count)])


def _replace(self: Any, /, **changes: Any) -> Any:
    result = self._make(map(changes.pop, self._fields, self, strict=True))
    if changes:
        raise TypeError(f"Got unexpected field names: {list(changes)!r}")
    return result


def _repr(self: Any) -> str:
    values = ", ".join([f"{name}={self[at]!r}" for at, name in enumerate(self._fields)])
    return f"{type(self).__name__}({values})"


class _Factory(type):
    def __new__(cls, name: str, bases: tuple[type, ...], body: dict[str, Any]) -> Any:
        if not bases:
            return super().__new__(cls, name, bases, body)
        shared = {"__slots__": (), "__repr__": _repr, "__replace__": _replace, "_replace": _replace}
        made: Any = type(name, (tuple,), shared | body)
        fields = tuple(get_annotations(made, format=Format.FORWARDREF))
        defaults = {each: body[each] for each in fields if each in body}
        if len(bases) > 1 or fields[len(fields) - len(defaults) :] != tuple(defaults):
            raise TypeError(
                f"{name} has further bases, or a field without a default after one with"
            )
        template = vars(_template(len(fields)))
        model = template["__new__"].__func__
        code = model.__code__.replace(co_varnames=("_cls", *fields))
        new = FunctionType(code, model.__globals__, "__new__", tuple(defaults.values()) or None)
        new.__qualname__ = f"{name}.__new__"
        new.__annotate__ = made.__annotate__
        made.__new__ = staticmethod(new)
        made._fields, made._field_defaults = fields, defaults
        made.__match_args__ = fields  # type: ignore[misc]
        for each in ("_make", "_asdict", "__getnewargs__"):
            setattr(made, each, template[each])
        for each, source in zip(fields, template["_fields"], strict=True):
            setattr(made, each, template[source])
        return made


if TYPE_CHECKING:
    from typing import NamedTuple
else:

    class NamedTuple(metaclass=_Factory):
        """The base by which a class statement defines a named tuple."""
