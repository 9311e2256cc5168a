"""Reads small text files in UTF-8, with or without a byte-order mark."""

import io
from typing import Final

from duolog_protocol.errors import ConfigError

from ..system import open_for_reading

MAX_SMALL_BYTES: Final = 256 * 1024
NOT_UTF_8: Final = "is not UTF-8: save it in that encoding"


def read_small_text(setting: str, path: str, max_bytes: int = MAX_SMALL_BYTES) -> str:
    """Return the file that a setting names, with `\\n` as line end. Raises ConfigError."""
    try:
        with open_for_reading(path) as file:
            data = file.read(max_bytes + 1)
        if len(data) > max_bytes:
            raise ConfigError(setting, path, f"is larger than {max_bytes} bytes")
        return io.TextIOWrapper(io.BytesIO(data), "utf-8-sig").read()
    except OSError as error:
        raise ConfigError(setting, path, f"cannot be read: {error.strerror or error}") from error
    except UnicodeError:
        raise ConfigError(setting, path, NOT_UTF_8) from None


def read_secret(setting: str, path: str) -> str:
    """Return the only line of the file that a setting names. Raises ConfigError."""
    lines = [each for each in read_small_text(setting, path).split("\n") if each.strip()]
    if len(lines) != 1:
        raise ConfigError(setting, path, f"must have one line, not {len(lines)}")
    return lines[0]
