"""Prints what the native codec makes of sample messages with changed bytes, one line for each."""

import random

from duolog_protocol.errors import Error
from duolog_protocol.frames import FrameDecoder
from duolog_protocol.native.decoding import cursor_of, unpack_header
from tests.unit.protocol.samples import ALL_APIS, REQUESTS, RESPONSES

TAGS = [0, 1, 0x7F, 0x90, 0x91, 0xA0, 0xC0, 0xC2, 0xC3, 0xCB, 0xCF, 0xD3, 0xFF]
SCRATCH = memoryview(bytearray(1 << 16))


def outcome(schema, version, data):
    try:
        for frame in FrameDecoder(1 << 20, SCRATCH).feed(data):
            values = unpack_header(frame[0][frame[1] : frame[2]])
            message, pieces = schema.decode(values[3:], version, cursor_of(frame)), []
            return schema.encode(message, version, pieces), [bytes(each) for each in pieces]
    except Error as error:
        return type(error).__name__, str(error), type(error.__cause__).__name__
    return "incomplete"


def outcomes():
    rng = random.Random(1)
    for api in ALL_APIS:
        version = api.max_version
        frames = [(api.request, api.encode_request(1, x, version)) for x in REQUESTS[api.key]]
        frames += [
            (api.response, api.encode_response(1, 0, x, version)) for x in RESPONSES[api.key]
        ]
        for schema, pieces in frames:
            for _ in range(40):
                data = bytearray(b"".join(pieces))
                data[rng.randrange(len(data))] = rng.choice(TAGS)
                yield ascii(outcome(schema, version, bytes(data)))


if __name__ == "__main__":
    print("\n".join(outcomes()))
