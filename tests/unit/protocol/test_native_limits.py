"""Large native requests: valid ones are decoded whole, and invalid ones take little memory."""

import tracemalloc
from typing import NamedTuple

import pytest

from duolog_protocol import codec
from duolog_protocol.apis import Api, read_message
from duolog_protocol.errors import DecodeError
from duolog_protocol.native.envelope import read_request
from duolog_protocol.native.framing import PREFIX, frame_at
from duolog_protocol.native.schema import Schema


class Item(NamedTuple):
    name: str = "ab"
    data: bytes = b"d"
    rows: tuple = ()
    weight: float = 0.5


class Items(NamedTuple):
    items: list


ROWS = codec.long_list(codec.array(codec.INT64), 2000, 1 << 26, inline_count=1024)
ITEM = codec.structure(Item, codec.string(100_000), codec.records(9), ROWS, codec.FLOAT)
SCHEMA = Schema(Items, codec.long_list(ITEM, 1 << 20, 1 << 26))
API = Api(1, "Items", SCHEMA, SCHEMA)
NUMBERS = tuple(sign << bits for sign in (1, -1) for bits in range(63))


def decoded(data):
    frame = frame_at(data, 0, 1 << 30)
    return read_message(API, read_request(frame), frame)


def encoded(items):
    return b"".join(API.encode_request(1, Items(items), 0))


@pytest.mark.parametrize(
    "items",
    [
        [Item(str(n), b"%d" % n) for n in range(20_000)],
        [Item("x" * size, rows=(NUMBERS,)) for size in (0, 31, 32, 256, 100_000, 16_384, 1)],
        [Item(), Item(rows=(NUMBERS,) * 200), Item(rows=((1,),) * 2000), Item(data=b"last")],
    ],
    ids=["many", "long", "wide"],
)
def test_a_large_valid_request_is_decoded_whole(items):
    assert decoded(encoded(items)).items == items


@pytest.mark.parametrize(
    ("item", "count"),
    [
        (Item(), 20_000),
        (Item(rows=((-30,) * 1000,) * 100), 1),
        (Item(name=[[{}] * 1000] * 1000), 1),
    ],
    ids=["many", "wide", "nested"],
)
def test_elements_before_a_mistake_take_little_memory(item, count):
    data = encoded([item] * count + [Item(weight=None)])
    tracemalloc.start()
    try:
        with pytest.raises(DecodeError, match="expected a"):
            decoded(data)
        assert tracemalloc.get_traced_memory()[1] < 4e6
    finally:
        tracemalloc.stop()


@pytest.mark.parametrize("at", range(4))
def test_a_deep_value_is_described_without_recursion(at):
    values = [b"\1", b"\0", b"\1", b"\0"]
    values[at] = b"\x91" * 1010 + b"\0"
    header = b"\x94" + b"".join(values)
    with pytest.raises(DecodeError, match="an array of 1 elements"):
        decoded(PREFIX.pack(4 + len(header), len(header)) + header)
