"""The common header of all files in a data directory.

This module owns its fields: magic (the kind of file), format version, server id, ensemble id, a
number (a zxid or an epoch, depending on the kind) and the random marker with which each append to a
log file begins. Reading a file starts with this header. A file of another version, server or
ensemble is rejected, never reinterpreted. FORMAT.md has the layout and example bytes.
"""

import struct
from typing import Final

from duolog_protocol.checksums import crc32c
from duolog_protocol.errors import CorruptRecordError, DataDirectoryError
from duolog_protocol.remedies import ManualPage
from duolog_protocol.tuples import NamedTuple
from duolog_runtime.disk.files import File, Files

from .removal import open_temporary, publish

_REPAIR_GUIDE: Final = ManualPage("operate/zkserver-tools.md#a-damaged-directory")
REMEDY: Final = (
    "move the directory away, but keep it. If the other members are serving clients now, start "
    "with an empty directory (with the same myid). Otherwise, restore every server from a backup "
    f"or an export with --salvage, which can lose the latest writes; see {_REPAIR_GUIDE}"
)
"""Advice for a data directory that is damaged."""
GROWTH_GUIDE: Final = "docs/operate/zkserver-grow.md"
"""The procedure that turns a standalone server into an ensemble."""
MEMBERS_GUIDE: Final = ManualPage("operate/zkserver-members.md")
RESTORE_MEMBERS: Final = (
    "restore the server list (the server.N lines of a zoo.cfg), and keep this directory. To "
    f"change the members, see {MEMBERS_GUIDE}"
)
"""Advice for an ensemble member that was started without its server list."""
FORMAT_VERSION: Final = 1
MARKER_BYTES: Final = 8
NO_MARKER: Final = bytes(MARKER_BYTES)

_FIELDS: Final = struct.Struct(">8sHHIQQ8s")
_CRC: Final = struct.Struct(">I")
HEADER_BYTES: Final = _FIELDS.size + _CRC.size


class Identity(NamedTuple):
    """The server that a data directory belongs to."""

    ensemble_id: int
    """Random number chosen when the data directory of the first server is created; u64, not 0."""
    server_id: int

    def __str__(self) -> str:
        """Format both ids in decimal, as in the settings."""
        return f"server {self.server_id} of ensemble {self.ensemble_id}"


def encode_header(
    magic: bytes, identity: Identity, number: int, marker: bytes = NO_MARKER
) -> bytes:
    """Return the bytes of a header."""
    assert len(magic) == 8, magic
    fields = _FIELDS.pack(
        magic, FORMAT_VERSION, 0, identity.server_id, identity.ensemble_id, number, marker
    )
    return fields + _CRC.pack(crc32c(fields))


def decode_header(
    data: bytes, path: str, magic: bytes, identity: Identity | None
) -> tuple[Identity, int, bytes]:
    """Return a file header's ensemble and server id, its zxid or epoch, and its random marker.

    `identity` is the expected one; None accepts any. Raises CorruptRecordError, and
    DataDirectoryError for another version, server or ensemble.
    """
    if len(data) < HEADER_BYTES:
        raise CorruptRecordError(path, len(data), "the file's header is truncated")
    fields = data[: _FIELDS.size]
    found_magic, version, _, server_id, ensemble_id, number, marker = _FIELDS.unpack(fields)
    if found_magic != magic:
        raise CorruptRecordError(
            path, 0, f"the file starts with {found_magic!r}, expected {magic!r}"
        )
    if version != FORMAT_VERSION:
        raise DataDirectoryError(
            f"{path} has format version {version}, but this server reads version {FORMAT_VERSION} "
            "only: run the release that wrote it, or a newer one"
        )
    if crc32c(fields) != _CRC.unpack_from(data, _FIELDS.size)[0]:
        raise CorruptRecordError(path, 0, "the checksum of the header is wrong")
    found = Identity(ensemble_id, server_id)
    if identity is not None and found != identity:
        raise DataDirectoryError(
            f"{path} belongs to {found}, but this is {identity}; see {_REPAIR_GUIDE}"
        )
    return found, number, marker


def read_header(file: File, magic: bytes, identity: Identity | None) -> tuple[Identity, int, bytes]:
    """Read and decode the header of an open file; see `decode_header`."""
    return decode_header(file.pread(HEADER_BYTES, 0), file.path, magic, identity)


def write_small_file(files: Files, directory: str, name: str, data: bytes) -> None:
    """Replace a file atomically: after a crash it has the old or the new content.

    Durable on return. Raises OSError; the caller must then assume the old content.
    """
    path = f"{directory}/{name}"
    file = open_temporary(files, path)
    try:
        file.pwrite(data, 0)
        file.sync()
    finally:
        file.close()
    publish(files, path)
    files.sync_dir(directory)
