"""Maps a group id to the partition of `__consumer_offsets` that stores it, as Kafka does.

Source: Kafka `GroupMetadataManager.partitionFor`, Java `String.hashCode`.
"""

from .name_caches import name_cache


def utf16_length(text: str) -> int:
    """Return the length of a string in Java: its number of UTF-16 units."""
    return len(text) if text.isascii() else len(text.encode("utf-16-le", "surrogatepass")) // 2


def java_string_hash(text: str) -> int:
    """Return the signed 32-bit number that `String.hashCode` returns."""
    if text.isascii():
        units = text.encode()
        number = 0
        for unit in units:
            number = 31 * number + unit & 0xFFFF_FFFF
    else:
        encoded = text.encode("utf-16-le", "surrogatepass")
        number = 0
        for low, high in zip(encoded[::2], encoded[1::2], strict=True):
            number = 31 * number + (high << 8 | low) & 0xFFFF_FFFF
    return number - (1 << 32) if number & 0x8000_0000 else number


@name_cache(4096)
def partition_of(group_id: str, partitions_count: int) -> int:
    """Return the partition of the group, in [0, partitions_count)."""
    number = java_string_hash(group_id)
    return 0 if number == -(1 << 31) else abs(number) % partitions_count
