"""Remote method calls to a test cluster that runs in another process.

They are used by the command `duolog fault`, and by tests whose cluster runs in a child process (the
option `isolated=True`).

Each call has a connection to a socket that only the user of the cluster can reach. Request
and response are serialized with `pickle`. Objects that cannot be copied, such as servers, active
faults and the issuer of OAuth tokens, stay in the cluster's process, and the caller gets references
to them.

The calling side imports little, and uses no function that a test is likely to mock.
"""

import _socket
import io
import pickle
import sys
from collections.abc import Callable, Mapping, Sequence
from typing import Any, Final

from duolog_protocol.errors import Error
from duolog_runtime.system.private_sockets import connect_privately

Reference = tuple[str, Any]
"""The kind of an object, such as "member", and its name or number."""
CLUSTER: Final[Reference] = ("cluster", None)
GET: Final = "get"
"""Replaces the arguments in a call that reads an attribute."""


def pack(value: object, reference_of: Callable[[object], Reference | None]) -> bytes:
    """Encode a value; `reference_of` returns None for objects that are copied."""
    out = io.BytesIO()
    pickler = type("Packer", (pickle.Pickler,), {"persistent_id": staticmethod(reference_of)})
    pickler(out).dump(value)
    return out.getvalue()


def unpack(data: bytes, resolve: Callable[[Reference], object]) -> Any:
    """Decode a value."""
    unpickler = type("Unpacker", (pickle.Unpickler,), {"persistent_load": staticmethod(resolve)})
    return unpickler(io.BytesIO(data)).load()


def is_cooperative() -> bool:
    """Return whether gevent or eventlet has patched the standard library."""
    gevent, eventlet = sys.modules.get("gevent.monkey"), sys.modules.get("eventlet.patcher")
    return bool((gevent and gevent.saved) or (eventlet and eventlet.already_patched))


class Remote:
    """An object that stays in the process of the cluster."""

    def __init__(self, request: Callable[..., Any], reference: Reference) -> None:
        """`request` is `Channel.call`, or has its arguments."""
        self._request, self._reference = request, reference

    def _get(self, name: str) -> Any:
        return self._request(self._reference, name, GET)

    def _call(self, name: str, *arguments: Any) -> Any:
        return self._request(self._reference, name, arguments)


class Channel:
    """The calling side. `resolve` creates the proxy of a reference."""

    def __init__(self, path: str, resolve: Callable[[Reference], object]) -> None:
        self._path = path
        self._resolve = resolve

    def call(
        self,
        target: Reference,
        name: str,
        arguments: Sequence[Any] | str = (),
        keywords: Mapping[str, Any] | None = None,
    ) -> Any:
        """Call a method and return its result, or raise its exception."""
        try:
            request = pack((target, name, arguments, keywords or {}), _reference_of)
        except (pickle.PicklingError, TypeError, AttributeError) as error:
            raise Error(f"{name} cannot pass an argument to another process: {error}") from error
        try:
            answer = self._exchange(request)
        except OSError as error:
            raise Error(f"the cluster has ended: {error.strerror or error}") from error
        if not answer:
            raise Error("the cluster has ended")
        failure, result = unpack(answer, self._resolve)
        if failure is None:
            return result
        kind, values, attributes = failure
        error_there = kind.__new__(kind)
        error_there.args = values
        vars(error_there).update(attributes)
        raise error_there

    def _exchange(self, request: bytes) -> bytes:
        link, pieces = connect_privately(self._path), [b""]
        try:
            link.sendall(request)
            link.shutdown(_socket.SHUT_WR)
            while True:
                if is_cooperative():  # let the other greenlets run
                    import select

                    select.select([link.fileno()], [], [])
                pieces.append(link.recv(1 << 16))
                if not pieces[-1]:
                    return b"".join(pieces)
        finally:
            link.close()


def _reference_of(value: object) -> Reference | None:
    return value._reference if isinstance(value, Remote) else None
