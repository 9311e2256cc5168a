"""Decodes Apache ZooKeeper's snapshots and transactions.

The two lines below list the fields of a snapshot and of a record in the transaction log. `*` means
any number of repetitions, brackets enclose optional fields, and quoted text stands for those bytes.
A seal is a checksum followed by the string "/".

    snapshot = "ZKSN" version dbid sessions acls (path node)* "/" seal [digest seal] [zxid seal]
    record   = session_id cxid zxid time kind body [digest]

This module owns the binary formats only; it opens no files and builds no tree. Every length is
checked before it is used. Invalid data raises CorruptRecordError with file and position. Source:
`zookeeper.jute`, `SerializeUtils`, `DataTree.serialize`, `SnapStream`; versions 3.4 to 3.9.
"""

import struct
import zlib
from collections.abc import Iterable, Iterator
from typing import Final

from duolog_protocol.errors import CorruptRecordError
from duolog_protocol.tuples import NamedTuple
from duolog_protocol.types import OPEN_ACL_UNSAFE, Acl

SNAPSHOT_MAGIC: Final = b"ZKSN"
LOG_MAGIC: Final = b"ZKLG"
FILE_VERSION: Final = 2
FILE_HEADER: Final = struct.Struct(">4siq")
MAX_FIELD_BYTES: Final = (1 << 31) - 1
"""Maximum size of a string or of data: the greatest possible `jute.maxbuffer`."""
CONTAINER: Final = -1
"""Value of `ttl_ms` for a container node."""
MAX_TTL_MS: Final = (1 << 40) - 1

_OPEN_ACL_ID: Final = -1
_CONTAINER_OWNER: Final = -(1 << 63)
_TTL_BYTE: Final = 0xFF
_TTL_RESERVED: Final = ((1 << 16) - 1) << 40
_I32: Final = struct.Struct(">i")
_I64: Final = struct.Struct(">q")
_BOOL: Final = struct.Struct(">B")
_SESSION: Final = struct.Struct(">qi")
_STAT: Final = struct.Struct(">qqqqqiiiqq")
_TXN_HEADER: Final = struct.Struct(">qiqqi")
_DIGEST: Final = struct.Struct(">iq")
_STRING_DIGEST_BELOW: Final = 2
_SEAL_BYTES: Final = 13
_ZXID_SECTION_BYTES: Final = 8 + _SEAL_BYTES
_MAX_SECTIONS_BYTES: Final = 256


class ForeignNode(NamedTuple):
    """A node of a ZooKeeper snapshot."""

    path: str
    data: bytes | None
    acl: tuple[Acl, ...] | None
    """None if the list is newer than the snapshot's ACL table; the log then contains it."""
    czxid: int
    mzxid: int
    ctime: int
    mtime: int
    version: int
    creates: int
    """Number of children ever created; ZooKeeper stores it as cversion."""
    aversion: int
    owner: int
    """`ephemeralOwner`: a session id, 0, or an encoded TTL or container; see `special_ttl_ms`."""
    pzxid: int


class Create(NamedTuple):
    """Creates a node."""

    path: str
    data: bytes | None
    acl: tuple[Acl, ...]
    ephemeral: bool
    ttl_ms: int
    """0 for none, the TTL, or CONTAINER."""
    creates: int
    """New value of the parent's create counter; -1 means old value plus 1 (3.3 and older)."""


class Delete(NamedTuple):
    """Deletes a node."""

    path: str


class SetData(NamedTuple):
    """Replaces the data of a node; `version` is its new version."""

    path: str
    data: bytes | None
    version: int


class SetAcl(NamedTuple):
    """Replaces the ACL list of a node; `version` is its new aversion."""

    path: str
    acl: tuple[Acl, ...]
    version: int


class OpenSession(NamedTuple):
    """Creates a session."""

    timeout_ms: int


class EndSession(NamedTuple):
    """Closes a session. `paths` are its ephemeral nodes; None if the Txn does not list them."""

    paths: tuple[str, ...] | None


class Nothing(NamedTuple):
    """Changes nothing: an error or a successful check, which has a zxid, too."""


class Multi(NamedTuple):
    """Applies several operations atomically; `ops` is empty if the transaction failed."""

    ops: tuple[Create | Delete | SetData | SetAcl | Nothing, ...]


Op = Create | Delete | SetData | SetAcl | Nothing
Body = Op | OpenSession | EndSession | Multi


class ForeignTxn(NamedTuple):
    """A record of a ZooKeeper log."""

    position: int
    """Position of the record in its file."""
    zxid: int
    session_id: int
    time_ms: int
    body: Body
    digest: int | None
    """ZooKeeper's digest of the tree after this Txn; None if the record has none."""


class JuteReader:
    """Reads fields from a sequence of chunks. Every method may raise CorruptRecordError."""

    __slots__ = ("_adler", "_at", "_base", "_chunks", "_summed", "_window", "path")

    def __init__(
        self, path: str, chunks: Iterable[bytes], *, position: int = 0, window: bytes = b""
    ) -> None:
        """Read `window`, then `chunks`. `position` is that of the first byte, for messages."""
        self.path = path
        self._chunks = iter(chunks)
        self._window = window
        self._at = 0
        self._base = position
        self._summed = 0
        self._adler = 1

    @property
    def position(self) -> int:
        """Position of the next field in the file."""
        return self._base + self._at

    @property
    def window_left(self) -> int:
        """Number of buffered bytes; without chunks these are all remaining bytes."""
        return len(self._window) - self._at

    def damaged(self, problem: str) -> CorruptRecordError:
        """Return the error for a problem at `position`."""
        return CorruptRecordError(self.path, self.position, problem)

    def take(self, size: int) -> bytes:
        """Read the next `size` bytes."""
        if not 0 <= size <= MAX_FIELD_BYTES:
            raise self.damaged(f"field length {size} is out of range (0 to {MAX_FIELD_BYTES})")
        end = self._at + size
        if end > len(self._window):
            self._fill(size)
            end = self._at + size
        raw = self._window[self._at : end]
        self._at = end
        return raw

    def number(self, layout: struct.Struct) -> int:
        """Read a field of fixed size."""
        value: int = layout.unpack(self.take(layout.size))[0]
        return value

    def fields(self, layout: struct.Struct) -> tuple[int, ...]:
        """Read several fields of fixed size."""
        return layout.unpack(self.take(layout.size))

    def data(self) -> bytes | None:
        """Read bytes with a length prefix; the length -1 means null."""
        size = self.number(_I32)
        return None if size == -1 else self.take(size)

    def text(self) -> str:
        """Read a string; null becomes ""."""
        raw = self.data() or b""
        try:
            return raw.decode()
        except UnicodeDecodeError:
            return self._java_text(raw)

    def count(self) -> int:
        """Read the number of items of a vector; null becomes 0."""
        count = self.number(_I32)
        if count < -1:
            raise self.damaged(f"list length {count} is negative")
        return max(count, 0)

    def acl(self) -> tuple[Acl, ...]:
        """Read an ACL list."""
        entries = []
        for _ in range(self.count()):
            perms = self.number(_I32)
            if not 0 <= perms <= 31:
                raise self.damaged(f"permissions {perms} are out of range (0 to 31)")
            scheme = self.text()
            entries.append(Acl(perms, scheme, self.text()))
        return tuple(entries)

    def checksum(self) -> int:
        """Return the Adler-32 checksum of all bytes read so far."""
        self._adler = zlib.adler32(self._window[self._summed : self._at], self._adler)
        self._summed = self._at
        return self._adler

    def give_back(self, size: int) -> None:
        """Return to the position `size` bytes earlier. The checksum must not cover them yet."""
        assert self._summed <= self._at - size, (self._summed, self._at, size)
        self._at -= size

    def left(self, enough: int) -> int:
        """Return the number of remaining bytes, or some number >= `enough` if there are more."""
        while self.window_left < enough:
            chunk = next(self._chunks, None)
            if chunk is None:
                break
            self._window += chunk
        return self.window_left

    def _fill(self, size: int) -> None:
        self.checksum()
        pieces = [self._window[self._at :]]
        have = len(pieces[0])
        while have < size:
            chunk = next(self._chunks, None)
            if chunk is None:
                raise self.damaged(f"a field of {size} bytes is truncated")
            pieces.append(chunk)
            have += len(chunk)
        self._base += self._at
        self._window = b"".join(pieces)
        self._at = self._summed = 0

    def _java_text(self, raw: bytes) -> str:
        """Decode Java's form of characters above U+FFFF: two surrogates of three bytes each."""
        try:
            halves = raw.decode(errors="surrogatepass")
            return halves.encode("utf-16", "surrogatepass").decode("utf-16")
        except UnicodeDecodeError as error:
            raise self.damaged(f"a string is not UTF-8: {error}") from error


def special_ttl_ms(owner: int) -> int:
    """Decode an `ephemeralOwner`: return CONTAINER, a TTL, or 0 for neither.

    Session ids from a server with the id 255 look like a TTL, so callers must first check whether
    the value is the id of a known session.
    """
    if owner == _CONTAINER_OWNER:
        return CONTAINER
    if owner >> 56 & 0xFF == _TTL_BYTE and not owner & _TTL_RESERVED:
        return owner & MAX_TTL_MS
    return 0


def special_owner(ttl_ms: int) -> int:
    """Return the `ephemeralOwner` of a container or TTL node."""
    assert ttl_ms == CONTAINER or 0 < ttl_ms <= MAX_TTL_MS, ttl_ms
    return _CONTAINER_OWNER if ttl_ms == CONTAINER else (_TTL_BYTE - 256) << 56 | ttl_ms


class SnapshotDecoder:
    """Decodes one snapshot. Iterate over `nodes` once; `digest` is known after that."""

    def __init__(self, path: str, chunks: Iterable[bytes]) -> None:
        """Read the sessions and the ACL table."""
        self._reader = reader = JuteReader(path, chunks)
        check_file_header(reader, SNAPSHOT_MAGIC)
        self.sessions: dict[int, int] = {}
        """Session id -> timeout in ms."""
        for _ in range(reader.count()):
            session_id, timeout_ms = reader.fields(_SESSION)
            self.sessions[session_id] = timeout_ms
        self._acls: dict[int, tuple[Acl, ...]] = {_OPEN_ACL_ID: OPEN_ACL_UNSAFE}
        for _ in range(reader.count()):
            number = reader.number(_I64)
            self._acls[number] = reader.acl()
        self.digest: tuple[int, int] | None = None
        """A zxid and ZooKeeper's digest of the tree at that zxid; set after `nodes` has ended."""

    def nodes(self) -> Iterator[tuple[int, ForeignNode]]:
        """Yield the position and content of every node, parents before their children.

        The snapshot as a whole is verified only when the iteration has ended.
        """
        reader = self._reader
        while True:
            position = reader.position
            path = reader.text()
            if path == "/":
                break
            data = reader.data()
            acl_id, czxid, mzxid, ctime, mtime, version, creates, aversion, owner, pzxid = (
                reader.fields(_STAT)
            )
            acl = self._acls.get(acl_id)
            stat = (czxid, mzxid, ctime, mtime, version, creates, aversion, owner, pzxid)
            yield position, ForeignNode(path or "/", data, acl, *stat)
        self._seal()
        self._sections()

    def _sections(self) -> None:
        """Read the optional digest (since 3.6) and last zxid (since 3.9), each with its seal."""
        reader = self._reader
        left = reader.left(_MAX_SECTIONS_BYTES)
        if left and left != _ZXID_SECTION_BYTES:
            zxid = reader.number(_I64)
            version = reader.number(_I32)
            if version < _STRING_DIGEST_BELOW:
                reader.text()
            else:
                self.digest = zxid, reader.number(_I64)
            self._seal()
            left = reader.left(1)
        if left:
            reader.number(_I64)
            self._seal()
        if reader.left(1):
            raise reader.damaged("there are unexpected bytes after the end of the snapshot")

    def _seal(self) -> None:
        reader = self._reader
        found = reader.checksum()
        position = reader.position
        if reader.number(_I64) != found or reader.text() != "/":
            problem = "the checksum or the end marker of this section is wrong"
            raise CorruptRecordError(reader.path, position, problem)


def check_file_header(reader: JuteReader, magic: bytes) -> None:
    """Read and check the 16 bytes at the start of every file."""
    found, version, _ = FILE_HEADER.unpack(reader.take(FILE_HEADER.size))
    if found != magic:
        text = f"the file starts with {found!r}, expected {magic!r}"
        raise CorruptRecordError(reader.path, 0, text)
    if version != FILE_VERSION:
        raise CorruptRecordError(
            reader.path, 4, f"format version {version} is not supported; expected {FILE_VERSION}"
        )


def decode_txn(path: str, position: int, record: bytes, record_position: int) -> ForeignTxn:
    """Decode a record with a valid checksum; `position` is that of its frame in the file."""
    reader = JuteReader(path, (), position=record_position, window=record)
    session_id, _, zxid, time_ms, kind = reader.fields(_TXN_HEADER)
    if zxid <= 0:
        raise reader.damaged(f"zxid {zxid:#x} is not positive")
    body: Body
    if kind == -10:
        body = OpenSession(reader.number(_I32))
    elif kind == -11:
        body = _end_session(reader)
    elif kind == 14:
        body = _multi(reader)
    else:
        body = _op(kind, reader)
    return ForeignTxn(position, zxid, session_id, time_ms, body, _digest(reader))


def _op(kind: int, reader: JuteReader) -> Op:
    """Decode the body of an operation on one node."""
    match kind:
        case 1 | 15:
            return _create(reader)
        case 19:
            path, data, acl = reader.text(), reader.data(), _acl_or_open(reader)
            return Create(path, data, acl, False, CONTAINER, reader.number(_I32))
        case 21:
            path, data, acl = reader.text(), reader.data(), _acl_or_open(reader)
            creates = reader.number(_I32)
            ttl_ms = reader.number(_I64)
            if not 0 < ttl_ms <= MAX_TTL_MS:
                raise reader.damaged(f"TTL of {ttl_ms} ms is out of range (1 to {MAX_TTL_MS})")
            return Create(path, data, acl, False, ttl_ms, creates)
        case 2 | 20:
            return Delete(reader.text())
        case 5 | 16:
            path, data = reader.text(), reader.data()
            return SetData(path, data, reader.number(_I32))
        case 7:
            path, acl = reader.text(), _acl_or_open(reader)
            return SetAcl(path, acl, reader.number(_I32))
        case 13:
            reader.text()
            reader.number(_I32)
            return Nothing()
        case -1:
            reader.number(_I32)
            return Nothing()
    raise reader.damaged(f"unknown transaction type {kind}")


def _create(reader: JuteReader) -> Create:
    path, data, acl = reader.text(), reader.data(), _acl_or_open(reader)
    ephemeral = reader.number(_BOOL)
    if ephemeral > 1:
        raise reader.damaged(f"the 'ephemeral' field is {ephemeral}, expected 0 or 1")
    has_counter = reader.window_left not in (0, _DIGEST.size)
    creates = reader.number(_I32) if has_counter else -1
    return Create(path, data, acl, bool(ephemeral), 0, creates)


def _acl_or_open(reader: JuteReader) -> tuple[Acl, ...]:
    return reader.acl() or OPEN_ACL_UNSAFE


def _multi(reader: JuteReader) -> Multi:
    ops: list[Op] = []
    failed = False
    for _ in range(reader.count()):
        kind = reader.number(_I32)
        raw = reader.data() or b""
        start = reader.position - len(raw)
        inner = JuteReader(reader.path, (), position=start, window=raw)
        ops.append(_op(kind, inner))
        failed = failed or kind == -1
        if inner.window_left:
            raise inner.damaged(f"there are {inner.window_left} bytes after the last field")
    return Multi(() if failed else tuple(ops))


def _end_session(reader: JuteReader) -> EndSession:
    """Decode the body of a closeSession: an optional list of paths, since 3.6.

    A digest without a list can look like the start of one. So a list is accepted only if it has
    absolute paths and is followed by nothing or by a digest.
    """
    raw = reader.take(reader.window_left)
    attempt = JuteReader(reader.path, (), position=reader.position - len(raw), window=raw)
    try:
        paths = tuple([attempt.text() for _ in range(attempt.count())])
        fits = attempt.window_left in (0, _DIGEST.size)
    except CorruptRecordError:
        fits = False
    if fits and all(path.startswith("/") for path in paths):
        back, found = attempt.window_left, EndSession(paths)
    elif len(raw) in (0, _DIGEST.size):
        back, found = len(raw), EndSession(None)
    else:
        raise attempt.damaged("a closeSession transaction has neither a list of paths nor a digest")
    reader.give_back(back)
    return found


def _digest(reader: JuteReader) -> int | None:
    """Decode the optional digest after the body."""
    if reader.window_left == 0:
        return None
    if reader.window_left != _DIGEST.size:
        raise reader.damaged(f"there are {reader.window_left} bytes after the last field")
    version, digest = reader.fields(_DIGEST)
    return digest if version == 2 else None
