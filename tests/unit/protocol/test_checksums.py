"""CRC-32C of each kind of buffer, whole and in parts."""

import pytest

from duolog_protocol.checksums import crc32c


@pytest.mark.parametrize("kind", [bytes, bytearray, memoryview])
def test_known_check_values(kind):
    assert crc32c(kind(b"123456789")) == 0xE3069283
    assert crc32c(kind(b"")) == 0
    assert crc32c(kind(bytes(32))) == 0x8A9136AA  # RFC 3720, B.4


@pytest.mark.parametrize("cut", [0, 4, 9])
def test_a_checksum_continues_that_of_the_preceding_bytes(cut):
    assert crc32c(b"123456789"[cut:], crc32c(b"123456789"[:cut])) == 0xE3069283
