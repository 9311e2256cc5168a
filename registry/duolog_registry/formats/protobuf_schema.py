"""A parsed Protobuf schema, from `.proto` source text or from a file descriptor in Base64.

Source text is compiled with protoc.
"""

import base64
import errno
import importlib.util
import os
import re
from functools import lru_cache
from pathlib import Path
from typing import Any, Final, Self

from google.protobuf import descriptor_pb2, descriptor_pool, json_format, message_factory
from grpc_tools import protoc

from duolog_runtime.system import as_file

from ..schemas import Schema, is_base64
from .protobuf_compatibility import file_problems
from .protobuf_records import explanation, text_of
from .protobuf_text import source_of

_NAME: Final = "registered-schema.proto"
_META: Final = "confluent/meta.proto"
_BUILT_IN: Final = re.compile(r"(google/(?:protobuf|type)|confluent(?:/types?)?)/\w+\.proto")


class ProtobufSchema:
    """A .proto file."""

    violations = ()

    def __init__(self, schema: Schema) -> None:
        self._files: dict[str, Any] = {}
        self._pool = descriptor_pool.DescriptorPool()
        for name, text in (*schema.imports, (_NAME, schema.text)):
            if name not in self._files:
                self._add(name, text)
        self._source = None if is_base64(schema.text) else schema.text

    def _add(self, name: str, text: str) -> None:
        if is_base64(text):
            file = descriptor_pb2.FileDescriptorProto.FromString(base64.b64decode(text))
            self._add_built_ins(" ".join(file.dependency))
        else:
            self._add_built_ins(" ".join(re.findall(r"""import\s*\w*\s*["'](.*?)["']""", text)))
            known = descriptor_pb2.FileDescriptorSet(file=self._files.values())
            try:
                compiled = _compile(text, known.SerializeToString(), name)
            except ValueError as error:
                if _META in text or not re.search(r'confluent\.\w+_meta\)" unknown', str(error)):
                    raise
                self._add(name, f'{text}\nimport "{_META}";')  # Confluent does not need the import
                return
            file = descriptor_pb2.FileDescriptorSet.FromString(compiled).file[0]
        file.name = name
        self._pool.Add(file)
        self._files[name] = file

    def _add_built_ins(self, names: str) -> None:
        for name in names.split():
            if name not in self._files and (text := _built_in(name)):
                self._add(name, text)

    def text(self, normalize: bool) -> str:
        """Return the text to store: always source, with its comments."""
        return self._source or self.identity(normalize)

    def identity(self, normalize: bool) -> str:
        """Return a text that is equal for all spellings of this schema."""
        return source_of(self._files[_NAME], self._pool, sort=normalize)

    def formatted(self, style: str) -> str | None:
        """Return the descriptor in base64, for the style `serialized`."""
        if style != "serialized":
            return None
        return base64.b64encode(self._files[_NAME].SerializeToString()).decode()

    def problems_reading(self, writer: Self) -> list[str]:
        """Return the reasons for which this schema cannot read the data of `writer`."""
        return file_problems(list(self._files.values()), list(writer._files.values()))

    def decode(self, data: bytes) -> str:
        """Return a record as JSON. The data begins with the indexes of its message type."""
        count, at = _read_index(data, 0)
        file = self._files[_NAME]
        names, messages = [file.package], file.message_type
        for _ in range(count or 1):
            index, at = _read_index(data, at) if count else (0, at)
            names.append(messages[index].name)
            messages = messages[index].nested_type
        return text_of(self._class(names).FromString(data[at:]))

    def encode(self, text: str, message: str) -> bytes:
        """Return the bytes of a record that is given as JSON; by default of the first type."""
        file = self._files[_NAME]
        messages, indexes = file.message_type, []
        names = (message.removeprefix(f"{file.package}.") or messages[0].name).split(".")
        for name in names:
            known = [each.name for each in messages]
            if name not in known:
                raise ValueError(f"there is no message {name!r}; use one of {', '.join(known)}")
            indexes.append(known.index(name))
            messages = messages[indexes[-1]].nested_type
        value = self._class([file.package, *names])()
        try:
            json_format.Parse(text, value, descriptor_pool=self._pool)
        except json_format.ParseError as error:
            reason = explanation(text, type(value)) or str(error)
            if message or len(file.message_type) == 1:
                raise ValueError(reason) from error
            hint = "produce with `--message NAME` to select a type other than the first"
            raise ValueError(f"{reason}; {hint}") from error
        head = [0] if indexes == [0] else [len(indexes), *indexes]
        return b"".join([*map(_index_bytes, head), value.SerializeToString()])

    def _class(self, names: list[str]) -> Any:
        found = self._pool.FindMessageTypeByName(".".join(filter(None, names)))
        return message_factory.GetMessageClass(found)


def _built_in(name: str) -> str | None:
    """Return the source of a file that schemas may import without a reference."""
    if not _BUILT_IN.fullmatch(name):
        return None
    types = importlib.util.find_spec("google.type.date_pb2")
    assert types is not None and types.origin is not None
    roots = Path(protoc.__file__).parent / "_proto", Path(types.origin).parents[2]
    paths = [each / name for each in (Path(__file__).parent, *roots)]
    return next((each.read_text("utf-8") for each in paths if each.is_file()), None)


@lru_cache(maxsize=64)
def _compile(text: str, known: bytes, name: str) -> bytes:
    """Run protoc. Imports come from the descriptors in `known`, so that no name becomes a path."""
    # protoc permits some declarations only in a file with this name.
    own = name if name == "google/protobuf/descriptor.proto" else _NAME
    compiled, lines = _run_protoc(text, known, own)
    if compiled:
        return compiled

    # Unlike protoc, Confluent finds `(confluent.field_meta)` in the package `io.confluent`.
    hidden = re.search(r'Option "\((\w[\w.]*)\)" is resolved to', " ".join(lines))
    if hidden and f"({hidden[1]})" in text:
        return _compile(text.replace(f"({hidden[1]})", f"(.{hidden[1]})"), known, name)
    found = [f"line {each.partition(own)[2][1:]}" for each in lines if f"{own}:" in each]
    raise ValueError(" ".join((found or lines)[:3]))


def _run_protoc(text: str, known: bytes, name: str) -> tuple[bytes, list[str]]:
    """Return the descriptors, or else the lines of protoc's errors. Raises OSError."""
    with (
        as_file(text.encode()) as source,
        as_file(known) as imports,
        as_file(b"") as output,
        as_file(b"") as errors_path,
        open(errors_path, "r+b", buffering=0) as errors,
    ):
        flags = [f"-I{name}={source}", f"--descriptor_set_in={imports}", f"-o{output}"]
        stderr = os.dup(2)
        os.dup2(errors.fileno(), 2)
        try:
            status = protoc.main(["protoc", *flags, name])
        finally:
            os.dup2(stderr, 2)
            os.close(stderr)
        if not status:
            return Path(output).read_bytes(), []

        errors.seek(0)
        lines = errors.read(4000).decode(errors="replace").replace(f"{source}:", f"{name}:")
        for line in lines.splitlines():
            if line.startswith((f"{imports}:", f"{output}:")):
                raise OSError(errno.EIO, f"protoc cannot use its file {line}")
        return b"", lines.splitlines()


def _read_index(data: bytes, at: int) -> tuple[int, int]:
    """Return a zigzag varint that is not negative, and the position after it."""
    value = 0
    for length, byte in enumerate(data[at : at + 5]):
        value |= (byte & 0x7F) << 7 * length
        if byte < 0x80:
            return value >> 1, at + length + 1
    raise ValueError("the index of the message type is invalid")


def _index_bytes(index: int) -> bytes:
    value, found = index << 1, bytearray()
    while value > 0x7F:
        found.append(value & 0x7F | 0x80)
        value >>= 7
    return bytes([*found, value])
