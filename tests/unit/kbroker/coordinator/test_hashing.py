"""Groups are found where Kafka's own tools look for them."""

import pytest

from kbroker.coordinator.pure.hashing import java_string_hash, partition_of, utf16_length


@pytest.mark.parametrize(
    ("text", "expected"),
    [
        ("", 0),
        ("a", 97),
        ("hello", 99162322),
        ("aaaaaa", -1425372064),
        ("polygenelubricants", -(1 << 31)),
        ("ä", 228),
        ("\N{GRINNING FACE}", 0xD83D * 31 + 0xDE00),
    ],
)
def test_the_hash_is_that_of_java(text: str, expected: int) -> None:
    assert java_string_hash(text) == expected


def test_the_partition_is_the_absolute_hash_modulo_the_count() -> None:
    assert partition_of("hello", 50) == 22
    assert partition_of("polygenelubricants", 50) == 0
    assert partition_of("aaaaaa", 50) == 14


def test_the_length_counts_utf16_units() -> None:
    assert [utf16_length(text) for text in ("abc", "äbc", "\N{GRINNING FACE}")] == [3, 3, 2]
