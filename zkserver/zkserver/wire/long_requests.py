"""Schemas for forwarding oversized requests from a follower or observer to the leader.

Such a request is encoded as one msgpack array of its fields in their order, including its strings
and data.

A client that uses ZooKeeper's protocol (jute) may send requests that exceed the limits of duolog's
native protocol: paths, member lists and passwords of any length, a multi with many long paths, or
data over 1 MiB. The leader accepts such a request from a client that is connected to it directly.
The client of a follower or observer must get the same answer, so that server forwards the request
in a `LongRequest` message.

This module owns the schemas of the forwarded fields. They apply only the limits of the decoder for
ZooKeeper's protocol (the class `JuteDecoder`): a string, the data or the list of operations may
fill the whole `LongRequest`.
"""

from typing import Any, Final

from duolog_protocol.codec import (
    BOOL,
    INT8,
    INT32,
    INT64,
    FieldType,
    binary,
    string,
    structure,
    unpack_only_list,
)
from duolog_protocol.errors import DecodeError
from duolog_protocol.native.decoding import Cursor, reader_of, unpack_array
from duolog_protocol.native.encoding import pack
from duolog_protocol.native.schema import Schema
from duolog_protocol.zk import zk_messages as zk

from .quorum_messages import MAX_LONG_REQUEST_BYTES

MAX_SHORT_REQUEST_BYTES: Final = 4096
"""Requests whose fields have at most this size fit in a native frame and satisfy its schema."""

_TEXT: Final = string(MAX_LONG_REQUEST_BYTES)
_MEMBERS: Final = string(MAX_LONG_REQUEST_BYTES, nullable=True)
_DATA: Final = binary(MAX_LONG_REQUEST_BYTES, nullable=True)
_VERSION: Final = INT32
_OP: Final[FieldType] = structure(
    zk.MultiOp, INT8, _TEXT, _DATA, zk.ACL_LIST, INT32, INT64, _VERSION
)
_SCHEMAS: Final[dict[int, Schema[Any]]] = {
    zk.CONNECT.key: Schema(
        zk.ConnectRequest, INT64, INT32, INT64, binary(MAX_LONG_REQUEST_BYTES), BOOL
    ),
    zk.CREATE.key: Schema(zk.CreateRequest, _TEXT, _DATA, zk.ACL_LIST, INT32, INT64),
    zk.DELETE.key: Schema(zk.DeleteRequest, _TEXT, _VERSION),
    zk.SET_DATA.key: Schema(zk.SetDataRequest, _TEXT, _DATA, _VERSION),
    zk.SET_ACL.key: Schema(zk.SetAclRequest, _TEXT, zk.ACL_LIST, _VERSION),
    zk.CHECK.key: Schema(zk.CheckRequest, _TEXT, _VERSION),
    zk.RECONFIG.key: Schema(zk.ReconfigRequest, _MEMBERS, _MEMBERS, _MEMBERS, INT64),
}


def encode_fields(message: Any) -> bytes:
    """Encode the fields of a request."""
    return pack(message)


def is_short(api_key: int, message: Any, fields_bytes: int) -> bool:
    """Whether a native client could send this request, whose encoded fields have `fields_bytes`."""
    if api_key == zk.CONNECT.key and len(message.password) > zk.PASSWORD_BYTES:
        return False
    return fields_bytes <= MAX_SHORT_REQUEST_BYTES


def decode_fields(api_key: int, fields: bytes) -> Any:
    """Decode a request from its fields. Raises DecodeError."""
    if api_key == zk.MULTI.key:
        return zk.MultiRequest(unpack_only_list(fields, _OP))
    schema = _SCHEMAS.get(api_key)
    if schema is None:
        raise DecodeError(f"requests of API {api_key} cannot be forwarded")
    whole = reader_of(structure(schema.cls, *schema.fields).check)
    return schema.decode(unpack_array(fields, whole), 0, Cursor(b"", 0, 0))
