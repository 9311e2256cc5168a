"""Reads and writes a group's offsets as lines `TOPIC,PARTITION,OFFSET`.

This is the CSV format of `kafka-consumer-groups --export` and `--from-file`.
"""

import csv
import re
from collections.abc import Mapping
from contextlib import suppress
from typing import Final

from duolog import Error, TopicPartition

from ..common.text_input import read_lines, text_of

_COLUMNS: Final = ("topic", "partition", "offset")
_MAX_TITLE_LINES: Final = 20


def offsets_text(offsets: Mapping[TopicPartition, int]) -> str:
    """Return the lines of a file."""
    return "".join(f"{tp.topic},{tp.partition},{at}\n" for tp, at in sorted(offsets.items()))


async def read_offsets_file(file: str) -> dict[TopicPartition, int]:
    """Read a file, also as a spreadsheet saves it; `-` is stdin. Raises Error.

    With a header, the columns can have any order, and other columns and a title are ignored.
    """
    found: dict[TopicPartition, int] = {}
    separator, columns, width = "", [0, 1, 2], 3
    title_error: Error | None = None
    async for lines in read_lines([file]):
        for line in lines:
            text = text_of(line)
            if header := _header(text):
                separator, columns = header
                width = len(_cells(text, separator))
                title_error = None
                continue

            cells = _cells(text, separator)
            if not any(cells):
                continue

            # A cell beyond the header may be the rest of a number such as 1,200.
            if separator and len(cells) > max(columns) and not any(cells[width:]):
                cells = [cells[column] for column in columns]
            row = ",".join(cells).rstrip(",")
            if not (parts := re.fullmatch(r"([\w.-]+),([0-9]{1,9}),([0-9]{1,18})", row)):
                error = Error(f"{line.place}: {row[:80]!r} must be TOPIC,PARTITION,OFFSET")
                if found or separator or (title_error and line.number > _MAX_TITLE_LINES):
                    raise title_error or error
                title_error = title_error or error
                continue
            if title_error:
                raise title_error

            key, offset = TopicPartition(parts[1], int(parts[2])), int(parts[3])
            if found.setdefault(key, offset) != offset:
                raise Error(
                    f"{line.place}: {parts[1]}-{parts[2]} is listed twice: remove one of the lines"
                )
    if title_error:
        raise title_error
    if not found:
        raise Error(
            f"{file} contains no offsets: create the file with `duolog group export-offsets GROUP`"
        )
    return found


def _header(text: str) -> tuple[str, list[int]] | None:
    """Return the separator of a header line, and the places of the three columns."""
    for separator in ",;\t" if "offset" in text.lower() else ():
        names = _cells(text.lower(), separator)
        if all(names.count(column) == 1 for column in _COLUMNS):
            return separator, [names.index(column) for column in _COLUMNS]
    return None


def _cells(text: str, separator: str) -> list[str]:
    cells = re.split("[,;\t]", text)
    if separator:
        with suppress(csv.Error):  # the caller reports the line
            cells = next(csv.reader([text], delimiter=separator, skipinitialspace=True), [])
    return [cell.strip(' "') for cell in cells]
