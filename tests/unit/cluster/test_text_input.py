"""Input files as people save them: byte-order marks, UTF-16, line ends, long lines."""

from __future__ import annotations

import codecs
import tracemalloc

import pytest

from duolog import Error
from duolog_cluster.cli.common import unescaped
from duolog_cluster.cli.common.text_input import Line, LineReader

TEXT = "kéy\tvalue\n\nlast"
LINES = ["kéy\tvalue".encode(), b"", b"last"]


def lines_of(data: bytes, size: int, *, is_whole_file: bool = True) -> list[bytes]:
    """Feed the data in parts of `size` bytes."""
    reader = LineReader("in.txt", is_whole_file=is_whole_file)
    found: list[Line] = []
    for start in range(0, len(data), size):
        found += reader.feed(data[start : start + size])
    found += reader.feed(b"", final=True)
    assert [each.number for each in found] == list(range(1, len(found) + 1))
    return [each.data for each in found]


@pytest.mark.parametrize("size", [1, 3, 1000])
@pytest.mark.parametrize("line_end", ["\n", "\r\n"])
@pytest.mark.parametrize(
    ("mark", "encoding"),
    [
        (b"", "utf-8"),
        (codecs.BOM_UTF8, "utf-8"),
        (codecs.BOM_UTF16_LE, "utf-16-le"),
        (codecs.BOM_UTF16_BE, "utf-16-be"),
        (codecs.BOM_UTF32_LE, "utf-32-le"),
    ],
)
def test_the_encoding_and_the_line_ends_do_not_matter(
    mark: bytes, encoding: str, line_end: str, size: int
) -> None:
    assert lines_of(mark + TEXT.replace("\n", line_end).encode(encoding), size) == LINES


def test_carriage_returns_alone_end_the_lines_of_a_file_but_not_of_a_pipe() -> None:
    old_mac = TEXT.replace("\n", "\r").encode()
    assert lines_of(old_mac, 1000) == LINES
    assert lines_of(b"50 %\r100 %\rdone\n", 5, is_whole_file=False) == [b"50 %\r100 %\rdone"]


def test_other_bytes_stay_as_they_are() -> None:
    assert lines_of(b"\xff\x00\x80\n a \x1a\n", 1000) == [b"\xff\x00\x80", b" a \x1a"]


@pytest.mark.parametrize("encoding", ["utf-16-le", "utf-16-be"])
@pytest.mark.parametrize("text", ["a\tb\n", "price\t5 €\r\n", "你好\n"])
def test_utf_16_without_a_mark_is_refused_by_name(text: str, encoding: str) -> None:
    with pytest.raises(Error, match=r"in\.txt seems to be UTF-16 without a byte-order mark"):
        LineReader("in.txt").feed(text.encode(encoding))


def test_invalid_utf_16_is_reported_with_its_line() -> None:
    text = codecs.BOM_UTF16_LE + "a\n".encode("utf-16-le")
    reader = LineReader("in.txt")
    assert len(reader.feed(text)) == 1
    with pytest.raises(Error, match=r"in\.txt:2: invalid utf-16"):
        reader.feed(b"x", final=True)


@pytest.mark.parametrize("end", [b"", b"\n"])
def test_a_line_that_is_too_long_is_reported_with_its_place(end: bytes) -> None:
    reader = LineReader("in.txt", max_line_bytes=10)
    with pytest.raises(Error, match=r"in\.txt:2: the line is longer than 10 bytes"):
        reader.feed(b"0123456789\n0123456789x" + end)


@pytest.mark.parametrize(
    ("given", "expected"),
    [
        ("", b""),
        ("\t", b"\t"),
        (r"\t", b"\t"),
        (r"\x54!\x45", b"T!E"),
        (r"\\t", rb"\t"),
        (r"\|", rb"\|"),
        ("\\", b"\\"),
        ("é", "é".encode()),
    ],
)
def test_separators_have_the_escapes_of_kcat(given: str, expected: bytes) -> None:
    assert unescaped(given) == expected


def test_a_long_line_is_not_copied_for_each_part() -> None:
    reader, part = LineReader("in.txt", max_line_bytes=1 << 30), b"x" * 1000
    reader.feed(part * 4000)
    reader.feed(part)  # the buffer grows, with room to spare
    tracemalloc.start()
    try:
        reader.feed(part)
        peak_bytes = tracemalloc.get_traced_memory()[1]
    finally:
        tracemalloc.stop()
    assert peak_bytes < 100_000
    assert [len(line.data) for line in reader.feed(b"\nb\n")] == [4_002_000, 1]
