"""Messages whose native layout is derived from their annotations survive the wire."""

from typing import Annotated, NamedTuple, get_args, get_type_hints

import pytest

from duolog_protocol.apis import read_message
from duolog_protocol.broker.admin_messages import ADMIN_APIS
from duolog_protocol.broker.catalog import ALL_APIS
from duolog_protocol.broker.group_messages import GROUP_APIS
from duolog_protocol.derived_schema import Since, schema_of
from duolog_protocol.frames import FrameDecoder
from duolog_protocol.native.decoding import cursor_of
from duolog_protocol.native.envelope import read_request, read_response

from .samples import example

APIS = (GROUP_APIS | ADMIN_APIS).values()


def frame_of(pieces):
    (frame,) = FrameDecoder(1 << 24).feed(b"".join(pieces))
    return frame


@pytest.mark.parametrize("api", APIS, ids=lambda api: api.name)
@pytest.mark.parametrize(("count", "with_null"), [(0, True), (2, False), (40, False)])
def test_messages_survive_the_wire(api, count, with_null):
    request = example(api.request.cls, count, with_null=with_null)
    frame = frame_of(api.encode_request(7, request, api.max_version))
    assert read_message(api, read_request(frame), frame) == request
    response = example(api.response.cls, count, with_null=with_null)
    frame = frame_of(api.encode_response(7, 0, response, api.max_version))
    header = read_response(frame)
    assert api.decode_response(header.values, api.max_version, cursor_of(frame)) == response


def test_a_type_without_a_layout_is_refused():
    class Wrong(NamedTuple):
        ratio: complex

    with pytest.raises(TypeError, match="complex"):
        schema_of(Wrong)


def test_each_later_field_names_a_version_that_its_api_has():
    for api in ALL_APIS.values():
        for schema in (api.request, api.response):
            hints = get_type_hints(schema.cls, include_extras=True)
            for (name, hint), field in zip(hints.items(), schema.fields, strict=True):
                assert field.since <= api.max_version, f"raise max_version of {api.name}"
                assert not field.since or Since(field.since) in get_args(hint), (api.name, name)


def test_a_version_that_would_have_no_effect_is_refused():
    class Required(NamedTuple):
        count: Annotated[int, Since(1)]

    class Outer(NamedTuple):
        inner: Required

    with pytest.raises(TypeError, match="needs a default"):
        schema_of(Required)
    with pytest.raises(TypeError, match="Required is nested"):
        schema_of(Outer)
