"""Generates a Python function that encodes one version of a message in Kafka's protocol.

The input is the layout of the message (see `notation`). Brokers encode responses with such
functions, and clients encode requests.

The function appends encoded pieces to a list. Adjacent fields of fixed size are encoded by one
`struct` call. Record batches are never copied: each one is a separate piece of the response.
"""

from collections.abc import Callable, Mapping
from functools import partial
from struct import Struct
from typing import Any, Final

from ..codec import Piece
from .notation import (
    ABSENT,
    EMPTY_LIST,
    INLINE,
    LIST,
    NESTED,
    STRUCTURE,
    TRUE,
    Field,
    in_version,
)
from .repeats import RepeatedAnswers
from .request_compiler import element_class
from .wire import (
    LENGTHS,
    by_topic,
    pack_integers,
    tagged,
    topic_id_bytes,
)

WriteResponse = Callable[[int, Any, int, int, Mapping[str, bytes] | None], list[Piece]]
"""(correlation_id, message, error_code, throttle_time_ms, topics) -> the pieces of a frame.

`error_code` and `throttle_time_ms` are used if the message class has no such field.
"""

_FIXED: Final = {each: each for each in "bhid"} | {"l": "q", "z": "?", "u": "16s", "t": "16s"}
_INTEGERS: Final = ("b", "h", "i", "l")
_ARGUMENTS: Final = {"error_code": "error_code", "throttle_time_ms": "throttle_time_ms"}
_IGNORABLE: Final = {
    "current_leader_epoch", "last_fetched_epoch", "leader_epoch", "log_start_offset", "rack_id",
    "reason", "protocol_name", "protocol_type", "include_documentation",
}  # fmt: skip
"""Fields that a request leaves out without an error if its version lacks them."""


class LackingFieldError(Exception):
    """A request needs a field that its version lacks. The argument is the name of the field."""


class ResponseCompiler:
    """Generates the function for one API in one version."""

    def __init__(
        self,
        version: int,
        is_flexible: bool,
        *,
        has_flexible_header: bool,
        request_key: int | None = None,
    ) -> None:
        """With `request_key` the function encodes a request of this API.

        Its arguments are then (correlation_id, message, encoded client id, topics), and it raises
        LackingFieldError.
        """
        self._is_request = request_key is not None
        self._version = version
        self._is_flexible = is_flexible
        self._lines: list[str] = []
        self._indent = 1
        self._fixed: list[tuple[str, str]] = [("i", "correlation_id")]
        """Letter and expression of collected values that are packed by one `struct` call."""
        self._pieces: list[str] = []
        """Expressions of collected pieces that are appended to the output next."""
        self._has_records = False
        self._names: dict[str, Any] = {
            "LENGTHS": LENGTHS,
            "by_topic": by_topic,
            "pack_integers": pack_integers,
            "tagged": tagged,
            "topic_id_bytes": topic_id_bytes,
            "pack_length": Struct(">i").pack,
            "LackingFieldError": LackingFieldError,
        }
        self._count = 0
        if self._is_request:
            self._fixed[:0] = [("h", str(request_key)), ("h", str(version))]
            self._piece("client_id")
        if has_flexible_header:
            self._fixed.append(("B", "0"))

    def compile(self, cls: type[Any], fields: tuple[Field, ...]) -> WriteResponse:
        """Return the function that encodes a message of class `cls`."""
        values = self._unpack(cls, "message")
        self._structure(cls, fields, {**_ARGUMENTS, **values})
        self._flush()
        if self._has_records:
            self._line("pieces.append(b''.join(out))")
            self._line("pieces[0] = pack_length(sum(map(len, pieces))) + pieces[0]")
            self._line("return pieces")
        else:
            self._line("out = b''.join(out)")
            self._line("return [pack_length(len(out)) + out]")
        others = "client_id" if self._is_request else "error_code, throttle_time_ms"
        source = f"def write(correlation_id, message, {others}, topics):\n"
        source += "    out = []\n    pieces = []\n" + "\n".join(self._lines)
        exec(source, self._names)
        function: WriteResponse = self._names["write"]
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

    def _unpack(self, cls: type[Any], source: str) -> dict[str, str]:
        """Assign every field of a message to a variable. Returns name -> variable."""
        values = {name: self._variable(name) for name in cls._fields}
        self._line(f"{', '.join(values.values())}, = {source}")
        return values

    def _pack(self) -> None:
        """Combine the collected values of fixed size into one piece."""
        fixed, self._fixed = self._fixed, []
        if not fixed:
            return
        struct = Struct(">" + "".join(letter for letter, _ in fixed))
        values = [value for _, value in fixed]
        if all(value.lstrip("-").isdigit() for value in values):
            self._pieces.append(self._constant("bytes", struct.pack(*map(int, values))))
        else:
            pack = self._constant("pack", struct.pack)
            self._pieces.append(f"{pack}({', '.join(values)})")

    def _piece(self, expression: str) -> None:
        self._pack()
        self._pieces.append(expression)

    def _flush(self) -> None:
        """Generate the code that appends all collected values and pieces to the output."""
        self._pack()
        pieces, self._pieces = self._pieces, []
        if len(pieces) == 1:
            self._line(f"out.append({pieces[0]})")
        elif pieces:
            self._line(f"out += ({', '.join(pieces)})")

    def _length(self, letter: str, size: str) -> None:
        """Write the length of a field that is not null."""
        if not self._is_flexible:
            self._fixed.append((letter, size))
        elif size.isdigit():
            self._fixed.append(("B", str(int(size) + 1)))
        else:
            self._piece(f"LENGTHS[{size} + 1]")

    # ---- fields --------------------------------------------------------------------------------

    def _structure(self, cls: type[Any], fields: tuple[Field, ...], values: dict[str, str]) -> None:
        tags: list[Field] = []
        if self._is_request:
            self._refuse_lacking(fields, values)
        for field in in_version(fields, self._version):
            if field.tag is not None:
                tags.append(field)
            else:
                self._field(cls, field, values)
        if tags:
            self._tagged(cls, tags, values)
        elif self._is_flexible:
            self._fixed.append(("B", "0"))

    def _refuse_lacking(self, fields: tuple[Field, ...], values: dict[str, str]) -> None:
        """Refuse a value other than the default for a field that this version lacks."""
        sent = {each.name for each in in_version(fields, self._version) if each.kind != ABSENT}
        for name, kind, *_, default in fields:
            if default and kind != TRUE and name in values.keys() - sent - _IGNORABLE:
                self._line(f"if {values[name]} != {default}: raise LackingFieldError({name!r})")

    def _field(self, cls: type[Any], field: Field, values: dict[str, str]) -> None:
        kind = field.kind
        if kind == TRUE:
            return
        if kind == EMPTY_LIST:
            self._length("i", "0")
            return
        value = values.get(field.name) or field.default or ("0" if self._is_request else "")
        assert value or kind == ABSENT, f"{cls.__name__} has no field {field.name}"
        if kind == "t":
            self._fixed.append(("16s", f"topics[{value}]"))
        elif kind == "u":
            self._fixed.append(("16s", f"topic_id_bytes({value})"))
        elif kind in _FIXED:
            self._fixed.append((_FIXED[kind], value))
        elif kind == "r":
            self._records(value)
        elif kind in {"s", "y"}:
            self._variable_size(field, value)
        elif kind == LIST:
            self._list(cls, field, value)
        elif kind == NESTED:
            self._nested(element_class(cls, field.name), field, value)
        elif kind == INLINE and field.item:
            self._field(cls, field._replace(kind=field.item), {field.name: f"{value}[0]"})
        elif kind == INLINE:
            self._flush()
            element = element_class(cls, field.name)
            inner = self._unpack(element, f"{value}[0]")
            for each in in_version(field.fields, self._version):
                self._field(element, each, inner)
        else:
            assert kind == ABSENT, field

    def _nested(self, cls: type[Any], field: Field, value: str) -> None:
        """Write a structure. The byte before a nullable one is -1 for null, otherwise 1."""
        if field.is_nullable:
            self._fixed.append(("b", f"-1 if {value} is None else 1"))
            self._flush()
            self._line(f"if {value} is not None:")
            self._indent += 1
        self._structure(cls, field.fields, self._unpack(cls, value))
        if field.is_nullable:
            self._flush()
            self._indent -= 1

    def _variable_size(self, field: Field, value: str) -> None:
        """Write a string or bytes."""
        letter = "h" if field.kind == "s" else "i"
        encoded = self._variable(field.name or "item")
        expression = f"{value}.encode()" if field.kind == "s" else value
        if not field.is_nullable:
            self._line(f"{encoded} = {expression}")
            self._length(letter, f"len({encoded})")
        else:
            size = self._variable("n")
            self._line(f"if {value} is None: {encoded} = b''; {size} = -1")
            self._line(f"else: {encoded} = {expression}; {size} = len({encoded})")
            self._length(letter, size)
        self._piece(encoded)

    def _records(self, value: str) -> None:
        """Write record batches as a separate piece."""
        self._has_records = True
        self._length("i", f"len({value})")
        self._flush()
        self._line(f"if {value}:")
        self._line(f"    pieces += (b''.join(out), {value})")
        self._line("    out = []")

    def _list(self, cls: type[Any], field: Field, value: str) -> None:
        """Write a list. It is grouped by topic if it has an inner list that starts with `*`."""
        if field.is_nullable:
            self._flush()
            self._line(f"if {value} is None:")
            self._indent += 1
            if self._is_flexible:
                self._fixed.append(("B", "0"))
            else:
                self._fixed.append(("i", "-1"))
            self._flush()
            self._indent -= 1
            self._line("else:")
            self._indent += 1
        flat = [each for each in field.fields if each.is_flat]
        if flat:
            groups = self._variable("groups")
            self._line(f"{groups} = by_topic({value})")
            self._elements(cls, field, groups, flat[0])
        else:
            self._elements(cls, field, value, None)
        if field.is_nullable:
            self._flush()
            self._indent -= 1

    def _elements(self, cls: type[Any], field: Field, value: str, flat: Field | None) -> None:
        """Write the number of elements and each of them."""
        self._length("i", f"len({value})")
        if field.item in _INTEGERS:
            self._piece(f"pack_integers({_FIXED[field.item]!r}, {value})")
            return
        self._flush()
        each = self._variable("each")
        self._line(f"for {each} in {value}:")
        self._indent += 1
        if field.item:
            item = Field("item", field.item, "", (), False, False, 0, 0, None, "")
            self._field(cls, item, {"item": each})
        elif flat is None:
            element = element_class(cls, field.name)
            self._structure(element, field.fields, self._unpack(element, each))
        else:
            self._group(element_class(cls, field.name), field, each, flat)
        self._flush()
        self._indent -= 1

    def _group(self, element: type[Any], field: Field, group: str, flat: Field) -> None:
        """Write the fields of an outer element, then the inner list."""
        first = self._unpack(element, f"{group}[0]")
        for each in in_version(field.fields, self._version):
            if each is not flat:
                self._field(element, each, first)
                continue
            self._length("i", f"len({group})")
            self._flush()
            entry = self._variable("entry")
            has_records = not self._is_request and [x.kind for x in flat.fields[-1:]] == ["r"]
            entries = f"{self._cached(element, flat)}({group})" if has_records else group
            self._line(f"for {entry} in {entries}:")
            self._indent += 1
            if has_records:
                self._line(f"if type({entry}) is bytes: out.append({entry}); continue")
            values = self._unpack(element, entry)
            if flat.item:
                self._field(element, flat._replace(kind=flat.item, item=""), values)
            else:
                self._structure(element, flat.fields, values)
            self._flush()
            self._indent -= 1
        if self._is_flexible:
            self._fixed.append(("B", "0"))

    def _cached(self, element: type[Any], flat: Field) -> str:
        """Return the name of a function that encodes the elements without records."""
        assert element._fields[-1] == "records", element
        encode = self._function(
            lambda: self._structure(element, flat.fields, self._unpack(element, "entry"))
        )
        return self._constant("encode", RepeatedAnswers(encode).encode)

    def _function(self, write: Callable[[], None]) -> Callable[[Any], bytes]:
        """Compile the lines of `write` to a function that returns the encoded `entry`."""
        self._flush()
        outer, self._lines, self._indent = (self._lines, self._indent), [], 1
        write()
        self._flush()
        self._line("return b''.join(out)")
        exec("def element(entry):\n    out = []\n" + "\n".join(self._lines), self._names)
        self._lines, self._indent = outer
        function: Callable[[Any], bytes] = self._names["element"]
        return function

    def _tagged(self, cls: type[Any], fields: list[Field], values: dict[str, str]) -> None:
        """Write tagged structures. Omits those that are None or have a negative first field."""
        present, arguments = [], []
        for field in fields:
            if field.kind != STRUCTURE:  # omitted if it is the default, 0 or empty
                value = values[field.name]
                write = partial(self._field, cls, field, {field.name: "entry"})
                pack = self._constant("pack", self._function(write))
                present.append(f"{value} != {field.default}" if field.default else value)
                arguments.append(f"({field.tag}, {pack}({value}) if {present[-1]} else None)")
                continue
            letters = "".join(_FIXED[each.kind] for each in field.fields)
            pack = self._constant("pack", Struct(f">{letters}B").pack)
            if field.name:
                value = values[field.name]
                is_present, inner = f"{value} is not None", f"*{value}"
            else:
                names = [values[each.name] for each in field.fields]
                is_present, inner = f"{names[0]} >= 0", ", ".join(names)
            present.append(is_present)
            arguments.append(f"({field.tag}, {pack}({inner}, 0) if {is_present} else None)")
        self._piece(f"tagged({', '.join(arguments)}) if {' or '.join(present)} else b'\\0'")
