"""Finds the certificates that Java trusts in a PKCS#12 store.

Java flags trusted certificates with attributes, which the library `cryptography` does not return.
So this module opens the store's certificates itself. Call it only after that library has verified
the store.

Source: RFC 7292, RFC 8018 (PBES2), `sun.security.pkcs12.PKCS12KeyStore`.
"""

import hashlib
from collections.abc import Iterator
from typing import Final

from duolog_protocol.der import SEQUENCE, DerReader
from duolog_protocol.errors import DecodeError

_DATA: Final = bytes.fromhex("2a864886f70d010701")
_PBES2: Final = bytes.fromhex("2a864886f70d01050d")
_CERTIFICATE_BAG: Final = bytes.fromhex("2a864886f70d010c0a0103")
_TRUSTED: Final = {
    bytes.fromhex("6086480186f966adca7b0101"),  # Oracle's trustedKeyUsage
    bytes.fromhex("2a864886f70d010915"),  # localKeyId: the certificate of a key
}
_HASHES: Final = {
    bytes.fromhex(f"2a864886f70d02{number:02x}"): name
    for number, name in enumerate(("sha1", "sha224", "sha256", "sha384", "sha512"), 7)
}
_AES_CBC_KEY_BYTES: Final = {
    bytes.fromhex(f"6086480165030401{number:02x}"): size
    for number, size in ((2, 16), (22, 24), (42, 32))
}
_MAX_LENGTH_BYTES: Final = 127
"""A store may pad its length fields with zeros, as BER permits."""


def marked_certificates(content: bytes, password: str) -> list[bytes] | None:
    """Return the trusted certificates in DER; None for BER, or for an encryption other than AES."""
    try:
        return list(_marked(content, password))
    except DecodeError, ValueError, LookupError:
        return None


def _marked(content: bytes, password: str) -> Iterator[bytes]:
    _, safe, *_ = _values(_only(content))
    for info in _values(_only(_only(_values(safe)[1]))):
        kind, body = _values(info)
        bags = _only(body) if kind == _DATA else _decrypted(_only(body), password)
        for bag in _values(_only(bags)):
            kind, value, *rest = _values(bag)
            attributes = {_values(each)[0] for each in _values(b"".join(rest))}
            if kind == _CERTIFICATE_BAG and attributes & _TRUSTED:
                yield _only(_values(_only(value))[1])


def _decrypted(encrypted_data: bytes, password: str) -> bytes:
    from cryptography.hazmat.primitives.ciphers import Cipher, algorithms, modes

    _, algorithm, data = _values(_values(encrypted_data)[1])
    scheme, parameters = _values(algorithm)
    if scheme != _PBES2:
        raise ValueError("the encryption is not PBES2")
    derivation, encryption = _values(parameters)
    (_, salt), (_, rounds), *optional = _elements(_values(derivation)[1])
    hashes = [_HASHES[_values(each)[0]] for tag, each in optional if tag == SEQUENCE] or ["sha1"]
    cipher, start = _values(encryption)
    key = hashlib.pbkdf2_hmac(
        hashes[0], password.encode(), salt, int.from_bytes(rounds), _AES_CBC_KEY_BYTES[cipher]
    )
    padded = Cipher(algorithms.AES(key), modes.CBC(start)).decryptor().update(data)
    return padded[: -padded[-1]]


def _elements(der: bytes) -> Iterator[tuple[int, bytes]]:
    """Yield the tag and the content of consecutive elements."""
    reader = DerReader(der, max_length_bytes=_MAX_LENGTH_BYTES)
    while reader.has_more():
        tag = reader.next_tag()
        yield tag, reader.content(tag)


def _values(der: bytes) -> list[bytes]:
    return [content for _, content in _elements(der)]


def _only(der: bytes) -> bytes:
    (content,) = _values(der)
    return content
