"""The encoded messages equal the golden file, and WIRE.md describes them correctly.

`tests/golden/wire.txt` contains every sample message in every version. Run this file as a script to
add the lines of a new sample or version. It never changes a line, because released encodings are
permanent. To change a version that no release has, delete its lines first. Delete those
of a version between servers once this release refuses it.

`wire-fields.txt` has the names of each version's fields, under the same rule. The bytes of a sample
can stay the same when two fields of one type change places.
"""

import re
from collections import Counter
from pathlib import Path

from docs.tools import wire

from duolog_protocol.apis import encode_error, encode_event
from duolog_protocol.native import decoding
from duolog_protocol.preamble import PREAMBLE
from duolog_protocol.zk import zk_messages as zk
from tests.unit.protocol.samples import ALL_APIS, PEER_SAMPLES, REQUESTS, RESPONSES
from zkserver.wire.quorum_codec import MAX_PEER_FRAME_BYTES, MAX_SMALL_FRAME_BYTES, encode_message
from zkserver.wire.quorum_messages import (
    MAX_PROPOSAL_BYTES,
    OLDEST_PEER_VERSION,
    PEER_MESSAGES,
    PEER_VERSION,
    HandshakeMessage,
)

PEER_VERSIONS = range(OLDEST_PEER_VERSION, PEER_VERSION + 1)
ROOT = Path(__file__).resolve().parents[3]
GOLDEN = ROOT / "tests/golden/wire.txt"
GOLDEN_FIELDS = ROOT / "tests/golden/wire-fields.txt"
WIRE = ROOT / "protocol/WIRE.md"


def all_bytes() -> dict[str, bytes]:
    """Return the frame of each sample by its name."""
    found = {"preamble": PREAMBLE}
    for api in ALL_APIS:
        for version in range(api.min_version, api.max_version + 1):
            suffix = f" version {version}" if version else ""
            for index, request in enumerate(REQUESTS[api.key]):
                frame = b"".join(api.encode_request(1, request, version))
                found[f"{api.name} {api.key} request {index}{suffix}"] = frame
            for index, response in enumerate(RESPONSES[api.key]):
                frame = b"".join(api.encode_response(1, 1 << 32, response, version))
                found[f"{api.name} {api.key} response {index}{suffix}"] = frame
    found["error response"] = b"".join(encode_error(1, -101, 1 << 32, "no /a"))
    event = zk.WatchEvent(3, 3, "/a")
    found["WatchEvent 1 event"] = b"".join(
        encode_event(zk.WATCH_EVENT_KEY, 1 << 32, zk.WATCH_EVENT, event)
    )
    counts: Counter[type] = Counter()
    for message in PEER_SAMPLES:
        cls = type(message)
        name = f"{cls.__name__} {PEER_MESSAGES[cls].key} peer {counts[cls]}"
        counts[cls] += 1
        context = 0 if isinstance(message, HandshakeMessage) else 1 << 32
        for version in PEER_VERSIONS:
            found[f"{name} version {version}"] = b"".join(encode_message(message, context, version))
    return found


def golden_bytes() -> dict[str, bytes]:
    lines = [line.split(": ") for line in GOLDEN.read_text().splitlines()]
    return {name: bytes.fromhex(frame) for name, frame in lines}


def field_names(name, reader):
    """Return the name of a field, followed by those of its nested fields."""
    while isinstance(reader, decoding.ArrayReader | decoding.LongListReader):
        reader = reader.of
    if not isinstance(reader, decoding.StructureReader):
        return name
    nested = map(field_names, reader.cls._fields, reader.readers, strict=False)
    return f"{name}({' '.join(nested)})"


def all_fields() -> dict[str, str]:
    """Return the names of the fields in their order on the wire, by message and version."""
    messages = [("WatchEvent", zk.WATCH_EVENT, range(1))]
    for api in ALL_APIS:
        versions = range(api.min_version, api.max_version + 1)
        messages.append((f"{api.name} {api.key} request", api.request, versions))
        messages.append((f"{api.name} {api.key} response", api.response, versions))
    for cls, (key, schema) in PEER_MESSAGES.items():
        messages.append((f"{cls.__name__} {key} peer", schema, PEER_VERSIONS))
    found = {}
    for title, schema, versions in messages:
        for version in versions:
            names = [
                field_names(name, decoding.reader_of(field.check))
                for name, field in zip(schema.cls._fields, schema.fields, strict=True)
                if field.since <= version
            ]
            found[f"{title} version {version}"] = f"({' '.join(names)})"
    return found


def golden_fields() -> dict[str, str]:
    return dict(line.split(": ") for line in GOLDEN_FIELDS.read_text().splitlines())


def test_no_field_of_a_version_changes_its_place() -> None:
    actual, golden = all_fields(), golden_fields()
    pinned = {name: actual.get(name) for name in golden}
    assert pinned == golden, 'keep the released fields; see "Add a message" in extending.md'


def test_no_version_of_a_message_changes() -> None:
    actual = all_bytes()
    changed = [name for name, frame in golden_bytes().items() if actual.get(name) != frame]
    assert not changed, 'a new field needs a new version; see "Add a message" in extending.md'


def test_every_version_of_every_message_has_golden_bytes() -> None:
    missing = all_bytes().keys() - golden_bytes().keys()
    missing |= all_fields().keys() - golden_fields().keys()
    assert not missing, "run `.venv/bin/python -m tests.unit.protocol.test_golden`"


def test_the_byte_examples_of_the_specification_are_correct() -> None:
    blocks = re.findall(r"```golden (.+)\n((?:.*\n)+?)```", WIRE.read_text())
    assert len(blocks) >= 5
    actual = all_bytes()
    for name, block in blocks:
        written = "".join(line.partition(";")[0] for line in block.splitlines())
        assert bytes.fromhex(written) == actual[name], name


def test_the_specification_has_the_fields_of_the_schemas() -> None:
    text = WIRE.read_text()
    is_current = text == wire.current_text()
    assert is_current, "run `make reference`"
    assert (
        "Delete: key 1002, version 0\n"
        "request  # Delete a znode; `version` -1 matches every version.\n"
        "  path: text(2147483647)\n  version: i32\n"
    ) in text
    assert re.search(r"\n  topic_ids: list.*; since version 1  # From a follower", text)
    assert "| -1002 | UNSUPPORTED_VERSION |  | The server knows the API" in text
    assert "| 6 | NOT_LEADER_OR_FOLLOWER | after Metadata | The broker is not" in text
    assert "| 13 | CHECK | Uses `path` and `version`. |" in text


def test_the_specification_names_the_durability_of_every_message() -> None:
    text = WIRE.read_text()
    rows = [f"| {api.key} | {api.name} |" for api in ALL_APIS]
    rows += [f"| {key} | {cls.__name__} |" for cls, (key, _) in PEER_MESSAGES.items()]
    assert [each for each in rows if each not in text] == []
    for bound in (MAX_PEER_FRAME_BYTES, MAX_SMALL_FRAME_BYTES, MAX_PROPOSAL_BYTES):
        assert f"{bound:,}" in text, bound


if __name__ == "__main__":
    pinned = all_bytes() | golden_bytes()
    GOLDEN.write_text("".join(f"{name}: {frame.hex()}\n" for name, frame in pinned.items()))
    fields = all_fields() | golden_fields()
    GOLDEN_FIELDS.write_text("".join(f"{name}: {names}\n" for name, names in fields.items()))
    test_no_version_of_a_message_changes()
    test_no_field_of_a_version_changes_its_place()
