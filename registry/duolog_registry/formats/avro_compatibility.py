"""Decides whether one Avro schema reads the data of another.

Source: "Schema Resolution" in Avro's specification. The verdicts and the names of the problems
are those of `SchemaCompatibility` in Apache Avro for Java.
"""

from collections.abc import Iterator
from itertools import islice
from typing import Final

from .avro_types import Type, aliases_of, full_name

_PROMOTIONS: Final = {
    "long": ("int",),
    "float": ("int", "long"),
    "double": ("int", "long", "float"),
    "bytes": ("string",),
    "string": ("bytes",),
}
"""The reader's type -> the other types that it reads."""
_MAX_PROBLEMS: Final = 20


class AvroComparison:
    """Compares each pair of types once."""

    def __init__(self) -> None:
        self._known: dict[tuple[Type, Type], list[str]] = {}

    def problems(self, reader: Type, writer: Type, at: str) -> list[str]:
        """Return the reasons for which `reader` cannot read data of `writer`."""
        if (reader, writer) not in self._known:
            self._known[reader, writer] = []  # the assumption for a type that contains itself
            found = list(islice(self._compare(reader, writer, at), _MAX_PROBLEMS))
            self._known[reader, writer] = found
        return self._known[reader, writer]

    def _compare(self, reader: Type, writer: Type, at: str) -> Iterator[str]:
        place = at or "/"
        if writer.kind == "union":
            for each in writer.inner:
                yield from self.problems(reader, each, at)
        elif reader.kind == "union":
            alike = [each for each in reader.inner if _can_match(each, writer)]
            if all(self.problems(each, writer, at) for each in alike):
                yield f"MISSING_UNION_BRANCH at {place}: no branch reads {writer.label}"
                for each in alike:
                    yield from self.problems(each, writer, at)
        elif not _can_match(reader, writer):
            problem = "NAME_MISMATCH" if reader.kind == writer.kind else "TYPE_MISMATCH"
            yield f"{problem} at {place}: the reader has {reader.label}, the writer {writer.label}"
        elif reader.inner:
            yield from self.problems(reader.inner[0], writer.inner[0], at)
        elif reader.kind == "record":
            yield from self._fields(reader, writer, at)
        elif reader.kind == "fixed" and reader.node["size"] != writer.node["size"]:
            sizes = f"the reader has {reader.node['size']} bytes, the writer {writer.node['size']}"
            yield f"FIXED_SIZE_MISMATCH at {place}: {sizes}"
        elif reader.kind == "enum" and reader.node.get("default") not in reader.node["symbols"]:
            missing = sorted({*writer.node["symbols"]} - {*reader.node["symbols"]})
            if missing:
                yield f"MISSING_ENUM_SYMBOLS at {place}: the reader lacks {', '.join(missing)}"

    def _fields(self, reader: Type, writer: Type, at: str) -> Iterator[str]:
        for name, member in reader.fields.items():
            place = f"{at}/{name}"
            sources = [each for each in (name, *aliases_of(member.node)) if each in writer.fields]
            if name in writer.fields:  # or a schema could be incompatible with itself
                sources = [each for each in sources if each == name or each not in reader.fields]
            if len({*sources}) > 1:
                yield f"NAME_MISMATCH at {place}: the writer has both {' and '.join(sources)}"
            elif sources:
                yield from self.problems(member.type, writer.fields[sources[0]].type, place)
            elif "default" not in member.node:
                yield (
                    f"READER_FIELD_MISSING_DEFAULT_VALUE at {place}: "
                    f"only the reader has the field {name}, which has no default"
                )


def _can_match(reader: Type, writer: Type) -> bool:
    if reader.kind != writer.kind:
        return writer.kind in _PROMOTIONS.get(reader.kind, ())
    space, _, name = reader.name.rpartition(".")
    return name == writer.name.rpartition(".")[2] or any(
        full_name(each, space) == writer.name for each in aliases_of(reader.node)
    )
