"""Reads and writes the broker's copy of the cluster metadata. The functions block."""

from contextlib import closing
from typing import Final

from duolog_runtime.disk.files import Files

from ...metadata.inventory import MetadataCopy, decode_copy, encode_copy
from ..directory.text_files import write_atomically

METADATA_FILE: Final = "cluster-metadata"


def read_metadata_copy(files: Files, directory: str) -> MetadataCopy | None:
    """Return the broker's copy of the cluster metadata; None if it is missing or damaged.

    Raises OSError.
    """
    try:
        with closing(files.open(f"{directory}/{METADATA_FILE}")) as file:
            return decode_copy(file.pread(file.size(), 0))
    except FileNotFoundError:
        return None


def write_metadata_copy(files: Files, directory: str, copy: MetadataCopy) -> None:
    """Replace the broker's copy of the cluster metadata, durably. Raises OSError."""
    write_atomically(files, f"{directory}/{METADATA_FILE}", encode_copy(copy))
