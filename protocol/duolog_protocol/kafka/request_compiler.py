"""Generates a Python function that decodes one version of a message in Kafka's protocol.

The input is the layout of the message (see the module `notation`). Brokers decode requests with
such functions, and clients decode responses.

Adjacent fields of fixed size, with the length or count that follows them, are decoded by one
`struct` call. Before each call, the function checks that these fields are within the request. This
check also fails if a preceding string has declared a length beyond the end of the request.
"""

from collections.abc import Callable, Sequence
from itertools import repeat
from struct import Struct, unpack_from
from types import NoneType
from typing import Any, Final, get_args, get_type_hints

from ..tuples import NamedTuple
from .notation import ABSENT, EMPTY_LIST, INLINE, LIST, NESTED, STRUCTURE, TRUE, Field, in_version
from .repeats import MAX_NAME_LENGTH, RepeatedPositions
from .wire import (
    MAX_LIST_ELEMENTS,
    Problems,
    RequestTopics,
    read_tags,
    read_varint,
    topic_id_text,
)

ReadRequest = Callable[[bytes | bytearray, int, int, RequestTopics | None], Any]
"""(buffer, start, end, topics) -> message. Raises DecodeError."""

_FIXED: Final = {each: each for each in "bhid"} | {"l": "q", "z": "?", "u": "16s", "t": "16s"}
_INTEGERS: Final = ("b", "h", "i", "l")
_SIZES: Final = {"b": 1, "h": 2, "i": 4, "q": 8, "d": 8, "?": 1, "16s": 16, "B": 1}
_TOPIC_IDS: Final = {"t": "topics.name", "u": "topic_id_text"}
_TEXT: Final = ".decode('utf-8', 'replace')"
"""Invalid UTF-8 is replaced, as in Kafka."""


class _Part(NamedTuple):
    """A value of fixed size that is decoded together with adjacent ones."""

    letter: str
    variable: str
    path: str


class _Skipped(NamedTuple):
    """Element of a list that the message class does not have."""


def element_class(cls: type[Any], name: str) -> type[Any]:
    """Return the class of the elements of a list field, or of a structure field."""
    found = get_type_hints(cls).get(name, _Skipped)
    while arguments := [each for each in get_args(found) if each not in (NoneType, ...)]:
        found = arguments[0]
    assert isinstance(found, type), found
    return found


class RequestCompiler:
    """Generates the function for one API in one version."""

    def __init__(
        self,
        name: str,
        version: int,
        is_flexible: bool,
        max_elements: int = MAX_LIST_ELEMENTS,
        *,
        is_response: bool = False,
    ) -> None:
        """With `is_response` the function returns (message, error code, throttle time).

        The error code is 0 if the message class has this field.
        """
        self._max_elements = max_elements
        self._version = version
        self._is_response = is_response
        self._repeats_elements = name == "Fetch" and not is_response
        self._has_plain_elements = name == "OffsetCommit" and not is_response
        self._is_flexible = is_flexible
        self._lines: list[str] = []
        self._indent = 1
        self._parts: list[_Part] = []
        self._before = "header"
        """Path of the last field of variable size, for error messages."""
        self._names: dict[str, Any] = {
            "problems": Problems(name, version, max_elements, is_response=is_response),
            "read_varint": read_varint,
            "read_tags": read_tags,
            "topic_id_text": topic_id_text,
            "unpack_from": unpack_from,
            "new": tuple.__new__,
        }
        self._count = 0
        self.has_topic_ids = False
        """Whether the request has a topic id in this version."""

    def compile(self, cls: type[Any], fields: tuple[Field, ...]) -> ReadRequest:
        """Return the function that decodes a message of class `cls`."""
        self._line(f"left = {self._max_elements}")
        values = self._structure(cls, fields, "", {})
        if not self._is_flexible:
            self._line(f"if p > end: raise problems.cut(p, end, {self._before!r}, ())")
        result = self._new(cls, fields, values)
        if self._is_response:
            code = "0" if "error_code" in cls._fields else values.get("error_code", "0")
            result += f", {code}, {values.get('throttle_time_ms', '0')}"
        self._line(f"return {result}")
        source = "def read(b, p, end, topics):\n" + "\n".join(self._lines)
        exec(source, self._names)
        function: ReadRequest = self._names["read"]
        return function

    # ---- lines ---------------------------------------------------------------------------------

    def _line(self, text: str) -> None:
        self._lines.append("    " * self._indent + text)

    def _variable(self, name: str) -> str:
        self._count += 1
        return f"{name}_{self._count}"

    def _constant(self, prefix: str, value: Any) -> str:
        name = f"{prefix}{len(self._names)}"
        self._names[name] = value
        return name

    def _flush(self) -> None:
        """Generate the code for the collected values of fixed size."""
        parts, self._parts = self._parts, []
        if not parts:
            return
        struct = Struct(">" + "".join(part.letter for part in parts))
        fields = self._constant("FIELDS", [(part.path, _SIZES[part.letter]) for part in parts])
        self._line(f"e = p + {struct.size}")
        self._line(f"if e > end: raise problems.cut(p, end, {self._before!r}, {fields})")
        if len(parts) == 1 and parts[0].letter == "B":
            self._line(f"{parts[0].variable} = b[p]")
        else:
            targets = ", ".join(part.variable for part in parts)
            self._line(f"{targets}, = {self._constant('unpack', struct.unpack_from)}(b, p)")
        self._line("p = e")

    def _length(self, letter: str, path: str) -> str:
        """Read the length of a field; -1 means null."""
        size = self._variable("n")
        self._parts.append(_Part("B" if self._is_flexible else letter, size, path))
        self._flush()
        if self._is_flexible:
            self._line(f"if {size} > 127: {size}, p = read_varint(b, p, end, {size})")
            self._line(f"{size} -= 1")
        self._before = path
        return size

    # ---- fields --------------------------------------------------------------------------------

    def _structure(
        self, cls: type[Any], fields: tuple[Field, ...], path: str, outer: dict[str, str]
    ) -> dict[str, str]:
        """Read the fields of a structure and its tagged fields. Returns name -> expression."""
        values = dict(outer)
        tagged: list[Field] = []
        for field in in_version(fields, self._version):
            if field.tag is not None:
                tagged.append(field)
            else:
                self._field(cls, field, path, values)
        if self._is_flexible:
            self._tagged(cls, tagged, path, values)
        self._flush()
        return values

    def _field(self, cls: type[Any], field: Field, path: str, values: dict[str, str]) -> None:
        name, kind = field.name, field.kind
        path = f"{path}{name}"
        if kind in _FIXED:
            variable = self._variable(name)
            self._parts.append(_Part(_FIXED[kind], variable, path))
            if kind in _TOPIC_IDS:
                self.has_topic_ids = True
                variable = f"{_TOPIC_IDS[kind]}({variable})"
            values[name] = variable
        elif kind == TRUE:
            values[name] = "True"
        elif kind == LIST:
            values[name] = self._list(cls, field, path)
        elif kind == INLINE:
            values[name] = self._inline(cls, field, path)
        elif kind == NESTED:
            values[name] = self._nested(element_class(cls, name), field, path)
        elif kind != ABSENT:
            assert kind != EMPTY_LIST, path
            values[name] = self._variable_size(field, path)

    def _variable_size(self, field: Field, path: str) -> str:
        """Read a string or bytes."""
        variable = self._variable(field.name or "item")
        size = self._length("h" if field.kind == "s" else "i", path)
        read, null = {
            "s": (f"b[p:e]{_TEXT}", "None"),
            "y": ("b[p:e]", "None"),
            "r": ("memoryview(b)[p:e]", 'b""'),
        }[field.kind]
        is_nullable = field.is_nullable or (self._is_response and field.kind == "r")
        if is_nullable:
            self._line(f"if {size} == -1: {variable} = {null}")
            self._line("else:")
            self._indent += 1
        self._line(f"if {size} < 0: raise problems.length({path!r}, {size})")
        self._line(f"e = p + {size}")
        self._line(f"{variable} = {read}")
        self._line("p = e")
        if is_nullable:
            self._indent -= 1
        return variable

    def _nested(self, cls: type[Any], field: Field, path: str) -> str:
        """Read a structure. A negative byte before a nullable one means null."""
        result = self._variable(field.name)
        if field.is_nullable:
            self._parts.append(_Part("b", result, path))
            self._flush()
            self._line(f"if {result} < 0: {result} = None")
            self._line("else:")
            self._indent += 1
        values = self._structure(cls, field.fields, f"{path}.", {})
        self._line(f"{result} = {self._new(cls, field.fields, values)}")
        if field.is_nullable:
            self._indent -= 1
        return result

    def _inline(self, cls: type[Any], field: Field, path: str) -> str:
        """Read the only element of a list."""
        if field.item:
            item = field._replace(name="", kind=field.item, item="")
            values: dict[str, str] = {}
            self._field(cls, item, path, values)
            return f"({values['']},)"
        element = element_class(cls, field.name)
        values = {}
        for each in in_version(field.fields, self._version):
            self._field(element, each, f"{path}.", values)
        return f"({self._new(element, field.fields, values)},)"

    def _list(self, cls: type[Any], field: Field, path: str) -> str:
        """Read a list. An inner list that starts with `*` is merged into it."""
        result = self._variable(field.name or "list")
        size = self._length("i", path)
        if field.is_nullable:
            self._line(f"if {size} == -1: {result} = None")
            self._line("else:")
            self._indent += 1
        elif self._is_response:  # such as the aborted transactions of a fetch
            self._line(f"if {size} == -1: {size} = 0")
        self._line(f"{result} = []")
        self._elements(cls, field, path, {}, result, size)
        if field.item not in _INTEGERS:
            self._line(f"{result} = tuple({result})")
        if field.is_nullable:
            self._indent -= 1
        return result

    def _elements(
        self,
        cls: type[Any],
        field: Field,
        path: str,
        outer: dict[str, str],
        result: str,
        size: str,
    ) -> None:
        """Read `size` elements and append them to the list `result`.

        `outer` has the values that all elements share. For a list that starts with `*`, `cls` is
        the class of its elements.
        """
        least_bytes = self._least_bytes(field)
        self._line(f"left -= {size}")
        bound = f"{size} * {least_bytes} > end - p" if least_bytes > 1 else f"{size} > end - p"
        self._line(f"if {size} < 0 or left < 0 or {bound}:")
        self._line(f"    raise problems.count({path.rstrip('.')!r}, {size}, end - p)")
        if field.item in _INTEGERS and not field.is_flat:
            letter = _FIXED[field.item]
            self._line(f"{result} = unpack_from(f'>{{{size}}}{letter}', b, p)")
            self._line(f"p += {size} * {least_bytes}")
            return
        if self._repeats_elements and field.is_flat and field.fields:
            self._cached_elements(cls, field, outer["topic"], result, size)
        elif self._has_plain_elements and field.is_flat and field.fields:
            self._plain_elements(cls, field, outer["topic"], result, size)
        self._line(f"while {size}:")  # most lists are short, and a range is costly
        self._indent += 1
        self._line(f"{size} -= 1")
        if field.item:
            item = Field(field.name, field.item, "", (), False, False, 0, 0, None, "")
            values = dict(outer)
            self._field(cls, item, path.removesuffix(field.name), values)
            self._flush()
            found = self._new(cls, (), values) if field.is_flat else values[field.name]
            self._line(f"{result}.append({found})")
        else:
            path = f"{path}." if field.name else path
            flat = [each for each in field.fields if each.is_flat]
            element = cls if field.is_flat or not field.name else element_class(cls, field.name)
            if flat:
                self._flat(element, field, flat[0], path, result)
            else:
                values = self._structure(element, field.fields, path, outer)
                self._line(f"{result}.append({self._new(element, field.fields, values)})")
        self._indent -= 1

    def _cached_elements(
        self, cls: type[Any], field: Field, topic: str, result: str, size: str
    ) -> None:
        """Read all elements of a topic through a cache, unless one has tagged fields."""
        fields = list(in_version(field.fields, self._version))
        struct = Struct(">" + "".join(_FIXED[each.kind] for each in fields))
        step = struct.size + self._is_flexible
        values = {each.name: each.name for each in fields}
        exec(
            "def element(topic, raw):\n"
            f"    {', '.join(values)} = {self._constant('unpack', struct.unpack_from)}(raw)\n"
            f"    return {self._new(cls, field.fields, values | {'topic': 'topic'})}",
            self._names,
        )
        decode = self._constant("decode", RepeatedPositions(self._names["element"], step).decode)
        untagged = f" and b[p + {step - 1}:e:{step}].count(0) == {size}" * self._is_flexible
        self._line(f"e = p + {size} * {step}")
        self._line(f"if len({topic}) <= {MAX_NAME_LENGTH}{untagged}:")
        self._line(f"    {result} += {decode}({topic}, b[p:e], {size})")
        self._line(f"    p = e; {size} = 0")

    def _plain_elements(
        self, cls: type[Any], field: Field, topic: str, result: str, size: str
    ) -> None:
        """Read all elements of a topic by columns, if their last field is an empty or null text."""
        *numbers, text = in_version(field.fields, self._version)
        struct = Struct(">" + "".join(_FIXED[each.kind] for each in numbers) + "2s")
        # Two bytes end such an element: a length, or a compact length and the number of tags.
        null, empty = (b"\0\0", b"\1\0") if self._is_flexible else (b"\xff\xff", b"\0\0")
        texts = self._constant("texts", {null: None, empty: ""})
        rows, repeated = (
            self._constant("rows", struct.iter_unpack),
            self._constant("repeat", repeat),
        )
        columns = {name: f"{repeated}({value})" for name, value in _defaults(field.fields).items()}
        columns |= {each.name: f"columns[{at}]" for at, each in enumerate(numbers)}
        columns |= {"topic": f"{repeated}({topic})", text.name: f"{repeated}({texts}[ends[0]])"}
        arguments = ", ".join(columns[name] for name in cls._fields)
        classes = f"{repeated}({self._constant(cls.__name__, cls)})"
        self._line(f"e = p + {size} * {struct.size}")
        self._line(f"if {size} > 2 and e <= end and b[e - 2:e] in {texts}:")
        self._line(f"    columns = [*zip(*{rows}(b[p:e]))]; ends = columns[-1]")
        self._line(f"    if ends.count(ends[0]) == {size}:")
        self._line(f"        {result} += map(new, {classes}, zip({arguments}))")
        self._line(f"        p = e; {size} = 0")

    def _flat(self, element: type[Any], field: Field, inner: Field, path: str, result: str) -> None:
        """Read one element of an outer list whose inner lists are merged into one list."""
        values: dict[str, str] = {}
        for each in in_version(field.fields, self._version):
            if each is inner:
                size = self._length("i", path + (inner.name or "elements"))
                for name, value in list(values.items()):
                    if "(" in value:  # one call for all elements
                        variable = self._variable(name)
                        self._line(f"{variable} = {value}")
                        values[name] = variable
                self._elements(element, inner, path + inner.name, values, result, size)
            else:
                self._field(element, each, path, values)
        if self._is_flexible:
            self._tagged(element, [], path, values)
        self._flush()

    def _tagged(
        self, cls: type[Any], fields: list[Field], path: str, values: dict[str, str]
    ) -> None:
        """Read the tagged fields at the end of a structure; unknown ones are skipped."""
        count = self._variable("tags")
        self._parts.append(_Part("B", count, f"{path}tagged fields"))
        self._flush()
        self._before = f"{path}tagged fields"
        fields = [each for each in fields if not each.name or each.name in cls._fields]
        for field in fields:
            for name in [field.name] if field.name else [each.name for each in field.fields]:
                values[name] = self._variable(name)
                self._line(f"{values[name]} = {_defaults(fields).get(name) or _absent(cls, name)}")
        self._line(f"if {count}:")
        self._indent += 1
        self._line(f"tagged, p = read_tags(b, p, end, {count})")
        for field in fields:
            if field.kind != STRUCTURE:
                self._tagged_value(cls, field, path, values[field.name])
                continue
            struct = Struct(">" + "".join(_FIXED[each.kind] for each in field.fields))
            found = f"{self._constant('unpack', struct.unpack_from)}(b, e)"
            if field.name:
                made = self._constant("cls", element_class(cls, field.name))
                assignment = f"{values[field.name]} = new({made}, {found})"
            else:
                assignment = f"{', '.join(values[each.name] for each in field.fields)}, = {found}"
            self._line(f"e = tagged.get({field.tag}, end + 1)")
            self._line(f"if e + {struct.size} <= end: {assignment}")
        self._before = f"{path}tagged fields"
        self._line(f"if p > end: raise problems.cut(p, end, {self._before!r}, ())")
        self._indent -= 1

    def _tagged_value(self, cls: type[Any], field: Field, path: str, target: str) -> None:
        """Read a tagged field that is no structure."""
        outer, found = self._variable("outer"), dict[str, str]()
        self._line(f"if {field.tag} in tagged:")
        self._indent += 1
        self._line(f"{outer} = p, tagged; p = tagged[{field.tag}]")
        self._field(cls, field, path, found)
        self._flush()
        self._line(f"{target} = {found[field.name]}; p, tagged = {outer}")
        self._indent -= 1

    def _new(self, cls: type[Any], fields: tuple[Field, ...], values: dict[str, str]) -> str:
        """Return the expression that creates a message or a part of it."""
        defaults = _defaults(fields)
        if self._is_response:
            defaults = {name: _absent(cls, name) for name in cls._fields} | defaults
        for name in cls._fields:
            if name not in values and name not in defaults:
                raise TypeError(
                    f"Kafka's layout has no value for {cls.__name__}.{name} in this version; "
                    f"give it a default in the API's declaration, as in `{name} =0`"
                )
        arguments = [values.get(name) or defaults[name] for name in cls._fields]
        return f"new({self._constant(cls.__name__, cls)}, ({', '.join([*arguments, ''])}))"

    def _least_bytes(self, field: Field) -> int:
        """Return the minimum size of a list element."""
        if field.item:
            return self._smallest(field.item)
        sizes = [
            self._smallest(each.kind)
            for each in in_version(field.fields, self._version)
            if each.tag is None
        ]
        return sum(sizes) + self._is_flexible

    def _smallest(self, kind: str) -> int:
        if kind in _FIXED:
            return _SIZES[_FIXED[kind]]
        if kind in {TRUE, ABSENT}:
            return 0
        if self._is_flexible:
            return 1
        return 2 if kind == "s" else 4


def _absent(cls: type[Any], name: str) -> str:
    """Return the value of a field that a response lacks, if its layout has no default."""
    if name in cls._field_defaults:
        return repr(cls._field_defaults[name])
    hint = get_type_hints(cls)[name]
    if NoneType in get_args(hint):
        return "None"
    return "0" if name == "error_code" else {int: "-1", bool: "False", str: '""'}.get(hint, "()")


def _defaults(fields: Sequence[Field]) -> dict[str, str]:
    """Return the default values of the fields of one message class."""
    found: dict[str, str] = {}
    for field in fields:
        if field.is_flat or field.kind == STRUCTURE:
            found |= _defaults(field.fields)
        elif field.default:
            found[field.name] = field.default
    return found
