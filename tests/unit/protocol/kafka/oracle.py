"""Kafka's own message definitions, interpreted field by field.

`tests/data/kafka-4.4.0/messages.jsonl` holds names, types and stable versions from the JSON files
in the jar of kafka-clients (`common/message`). The file of 3.9.0 adds the versions that Kafka 4 has
dropped. Nothing here uses the codec under test.
"""

import json
import struct
from base64 import urlsafe_b64encode
from collections.abc import Iterator
from pathlib import Path
from typing import Any


def _definitions(release: str) -> dict[int, dict[str, Any]]:
    path = Path(__file__).parents[3] / "data" / f"kafka-{release}" / "messages.jsonl"
    return {each["key"]: each for each in map(json.loads, path.read_text().splitlines())}


def _restore(fields: list[dict[str, Any]], old_fields: list[dict[str, Any]]) -> None:
    """Insert the fields that only dropped versions have."""
    by_name = {each["name"]: each for each in fields}
    for at, old in enumerate(old_fields):
        if old["name"] not in by_name:
            fields.insert(at, old)
        elif "fields" in old:
            _restore(by_name[old["name"]]["fields"], old["fields"])


MESSAGES = _definitions("4.4.0")
for _key, _old in _definitions("3.9.0").items():
    MESSAGES[_key]["versions"] = "0-" + MESSAGES[_key]["versions"].partition("-")[2]
    for _side in ("request", "response"):
        _restore(MESSAGES[_key][_side], _old[_side])
FIXED = {
    "int8": "b",
    "int16": "h",
    "int32": "i",
    "int64": "q",
    "bool": "?",
    "uint16": "H",
    "uint32": "I",
    "float64": "d",
}


def covers(versions: str, version: int) -> bool:
    if versions == "none":
        return False
    first, _, last = versions.rstrip("+").partition("-")
    return int(first) <= version and (versions.endswith("+") or version <= int(last or first))


def api_versions(key: int) -> range:
    first, _, last = MESSAGES[key]["versions"].partition("-")
    return range(int(first), int(last or first) + 1)


def is_flexible(key: int, version: int) -> bool:
    return covers(MESSAGES[key]["flexible"], version)


class Codec:
    """Writes requests and reads responses of one API in one version, as dicts."""

    def __init__(self, key: int, version: int) -> None:
        self.key, self.version, self.flexible = key, version, is_flexible(key, version)

    def request(self, correlation_id: int, client_id: str | None, body: dict[str, Any]) -> bytes:
        """The content of a frame."""
        client = struct.pack(">h", -1)
        if client_id is not None:
            client = struct.pack(">h", len(client_id.encode())) + client_id.encode()
        header = struct.pack(">hhi", self.key, self.version, correlation_id) + client
        fields = MESSAGES[self.key]["request"]
        return header + b"\0" * self.flexible + self.structure(fields, body)

    def structure(self, fields: list[dict[str, Any]], body: dict[str, Any]) -> bytes:
        out, tags = b"", {}
        for field in fields:
            name = field["name"]
            if not covers(field["versions"], self.version):
                assert name not in body, name
            elif "tag" in field and covers(field["taggedVersions"], self.version):
                if name in body:
                    tags[field["tag"]] = self.value(field, body[name])
            else:
                out += self.value(field, body[name])
        if self.flexible:
            out += varint(len(tags))
            for tag, value in sorted(tags.items()):
                out += varint(tag) + varint(len(value)) + value
        return out

    def length(self, letter: str, size: int) -> bytes:
        return varint(size + 1) if self.flexible else struct.pack(">" + letter, size)

    def value(self, field: dict[str, Any], value: Any) -> bytes:
        kind = field["type"]
        if kind in FIXED:
            return struct.pack(">" + FIXED[kind], value)
        if kind == "uuid":
            return value
        if kind == "{}":
            if not covers(field.get("nullable", "none"), self.version):
                return self.structure(field["fields"], value)
            return b"\xff" if value is None else b"\1" + self.structure(field["fields"], value)
        letter = "h" if kind == "string" else "i"
        if value is None:
            assert covers(field["nullable"], self.version), field["name"]
            return self.length(letter, -1)
        if kind.startswith("[]"):
            item = {**field, "type": kind[2:] or "{}", "nullable": "none"}
            return self.length("i", len(value)) + b"".join(self.value(item, x) for x in value)
        data = value.encode() if kind == "string" else value
        return self.length(letter, len(data)) + data

    def response(self, frame: bytes) -> tuple[int, dict[str, Any]]:
        """Correlation id and body of a whole frame; all its bytes must be used."""
        size, correlation_id = struct.unpack_from(">ii", frame)
        assert size == len(frame) - 4
        reader = Reader(frame, 8)
        if self.flexible and self.key != 18:
            assert reader.take(1) == b"\0"
        body = self.read_structure(MESSAGES[self.key]["response"], reader)
        assert reader.position == len(frame), len(frame) - reader.position
        return correlation_id, body

    def read_structure(self, fields: list[dict[str, Any]], reader: Reader) -> dict[str, Any]:
        body, tagged = {}, {}
        for field in fields:
            if covers(field["versions"], self.version):
                if "tag" in field and covers(field["taggedVersions"], self.version):
                    tagged[field["tag"]] = field
                else:
                    body[field["name"]] = self.read_value(field, reader)
        if self.flexible:
            last = -1
            for _ in range(reader.varint()):
                tag, size = reader.varint(), reader.varint()
                assert tag > last, "tags ascend"
                last, end = tag, reader.position + size
                body[tagged[tag]["name"]] = self.read_value(tagged[tag], reader)
                assert reader.position == end
        return body

    def read_value(self, field: dict[str, Any], reader: Reader) -> Any:
        kind = field["type"]
        if kind in FIXED:
            (value,) = struct.unpack(">" + FIXED[kind], reader.take(struct.calcsize(FIXED[kind])))
            return value
        if kind == "uuid":
            return reader.take(16)
        if kind == "{}":
            if covers(field.get("nullable", "none"), self.version) and reader.take(1) == b"\xff":
                return None
            return self.read_structure(field["fields"], reader)
        size = reader.varint() - 1 if self.flexible else reader.length(kind == "string")
        if size == -1:
            assert covers(field.get("nullable", "none"), self.version), f"{field['name']} is null"
            return None
        if kind.startswith("[]"):
            item = {**field, "type": kind[2:] or "{}", "nullable": "none"}
            return [self.read_value(item, reader) for _ in range(size)]
        data = reader.take(size)
        return data.decode() if kind == "string" else data


class Reader:
    def __init__(self, data: bytes, position: int) -> None:
        self.data, self.position = data, position

    def take(self, size: int) -> bytes:
        assert 0 <= size <= len(self.data) - self.position, size
        self.position += size
        return self.data[self.position - size : self.position]

    def length(self, is_short: bool) -> int:
        return int.from_bytes(self.take(2 if is_short else 4), "big", signed=True)

    def varint(self) -> int:
        value = shift = 0
        while (byte := self.take(1)[0]) > 127:
            value |= (byte & 127) << shift
            shift += 7
        return value | byte << shift


def varint(value: int) -> bytes:
    out = b""
    while value > 127:
        out += bytes([value & 127 | 128])
        value >>= 7
    return out + bytes([value])


class Samples:
    """Bodies in which every value occurs once, so that a misplaced field shows."""

    def __init__(self, first: int = 1) -> None:
        self.last = first - 1

    def body(self, fields: list[dict[str, Any]], version: int) -> dict[str, Any]:
        return {
            field["name"]: self.value(field, version)
            for field in fields
            if covers(field["versions"], version)
        }

    def value(self, field: dict[str, Any], version: int) -> Any:
        kind = field["type"]
        if kind == "{}":
            return self.body(field["fields"], version)
        if kind.startswith("[]"):
            return [self.value({**field, "type": kind[2:] or "{}"}, version) for _ in range(2)]
        if kind == "bool":
            return True
        self.last += 1
        assert self.last < 128, "the values must fit in a byte"
        if kind == "string":
            return f"text {self.last}"
        if kind == "uuid":
            return self.last.to_bytes(16, "big")
        return b"data %d" % self.last if kind in {"bytes", "records"} else self.last


def sample_request(key: int, version: int) -> dict[str, Any]:
    """A valid request; its numbers are above 1."""
    body = Samples(2).body(MESSAGES[key]["request"], version)
    if key in {3, 20} and "TopicId" in body.get("Topics", [{}])[0]:
        by_id, by_name = body["Topics"]
        by_id["Name"], by_name["TopicId"] = None, bytes(16)
    if "SessionEpoch" in body:
        body["SessionEpoch"] = 0  # no other epoch can be served
    return body


def leaves(body: Any, path: str = "") -> Iterator[tuple[str, Any]]:
    """(path of names, value) of everything in a dict, a list or a named tuple."""
    if hasattr(body, "_fields"):
        body = body._asdict()
    if isinstance(body, dict):
        for name, value in body.items():
            yield from leaves(value, f"{path}.{name}".lstrip("."))
    elif isinstance(body, list | tuple):
        for value in body:
            yield from leaves(value, path)
    else:
        yield path, body


def names(fields: list[dict[str, Any]], version: int) -> Iterator[str]:
    """The names of all fields that a version has, at any depth."""
    for field in fields:
        if covers(field["versions"], version):
            yield field["name"]
            yield from names(field.get("fields", ()), version)


def topic_id_text(raw: bytes) -> str:
    return urlsafe_b64encode(raw).decode().rstrip("=")
