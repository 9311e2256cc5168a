"""Input files as people save them: byte-order marks, UTF-16, line ends, long lines."""

import codecs
import tracemalloc

import pytest

from duolog import Error
from duolog_cluster.cli.common import unescaped
from duolog_cluster.cli.common.text_input import Line, LineReader

TEXT = "kéy\tvalue\n\nlast"
LINES = ["kéy\tvalue".encode(), b"", b"last"]


def lines_of(data: bytes, size: int) -> list[bytes]:
    """Feed the data in parts of `size` bytes."""
    reader = LineReader("in.txt")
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
    ],
)
def test_the_encoding_and_the_line_ends_do_not_matter(
    mark: bytes, encoding: str, line_end: str, size: int
) -> None:
    assert lines_of(mark + TEXT.replace("\n", line_end).encode(encoding), size) == LINES


def test_a_carriage_return_alone_does_not_end_a_line() -> None:
    assert lines_of(b"50 %\r100 %\rdone\n", 5) == [b"50 %\r100 %\rdone"]


@pytest.mark.parametrize("size", [1, 2, 1000])
def test_other_bytes_stay_as_they_are(size: int) -> None:
    lines = [b"\xff\x00\x80", b" a \x1a", "Größe".encode("latin-1"), b"\xed\xb2\x80", b"\xe2\x82"]
    assert lines_of(b"\n".join(lines), size) == lines


@pytest.mark.parametrize("line", [b"", b"1"])
def test_a_short_first_line_does_not_wait_for_the_second(line: bytes) -> None:
    reader = LineReader("stdin")
    assert [each.data for each in reader.feed(line + b"\n")] == [line]
    assert [each.data for each in reader.feed(b"next\n")] == [b"next"]


@pytest.mark.parametrize("size", [1, 1000])
def test_utf_32_is_not_taken_for_utf_16(size: int) -> None:
    with pytest.raises(Error, match=r"in\.txt begins like UTF-16.*iconv"):
        lines_of(codecs.BOM_UTF32_LE + TEXT.encode("utf-32-le"), size)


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


@pytest.mark.parametrize("size", [700, 100_000])
def test_long_and_short_lines_can_alternate(size: int) -> None:
    lines = [b"x" * length for length in (3000, 0, 1, 999, 0, 0, 5000, 1000, 2)]
    assert lines_of(b"\n".join(lines), size) == lines
