"""Reads Java's stores of keys and certificates, JKS and PKCS#12, and keys in PEM text.

The format is detected from the content. The functions take bytes and read no files, and they return
private keys only in encrypted form. The message of a ValueError is the second half of a sentence,
such as "contains no private key with a certificate". The caller puts the name of the store before
it.

Source: `sun.security.provider.JavaKeyStore` and `KeyProtector`; RFC 7292.
"""

import hashlib
import hmac
import os
import re
import ssl
import warnings
from base64 import b64decode
from collections import Counter
from collections.abc import Sequence
from typing import TYPE_CHECKING, Final

from duolog_protocol.tuples import NamedTuple

from .pkcs12_trust import marked_certificates

if TYPE_CHECKING:
    from cryptography.hazmat.primitives.asymmetric.types import PrivateKeyTypes
    from cryptography.hazmat.primitives.serialization.pkcs12 import PKCS12KeyAndCertificates
    from cryptography.x509 import Certificate

_JKS_MAGICS: Final = (b"\xfe\xed\xfe\xed", b"\xce\xce\xce\xce")
"""JKS and JCEKS, which differ in the encryption of keys."""
_KEY_PROTECTOR: Final = bytes.fromhex("060a2b060104012a02110101")
"""The object identifier 1.3.6.1.4.1.42.2.17.1.1."""
_SHA1_BYTES: Final = 20
_PEM_BLOCK: Final = r"-----BEGIN ([A-Z0-9 ]+)-----([A-Za-z0-9+/=\s]*)-----END \1-----"
_CONVERT: Final = "convert it with keytool -importkeystore -deststoretype PKCS12"
_NO_KEY: Final = "contains no private key with a certificate: use the keystore, not the truststore"
_CHECK_PASSWORD: Final = "or the file is damaged: set the password that this store was made with"


class KeyPasswordError(ValueError):
    """The store was opened, but its key has another password."""


class Identity(NamedTuple):
    """A certificate chain and its key, for `SSLContext.load_cert_chain`."""

    pem: bytes
    password: bytes
    """Random; it exists only in the memory of this process."""


def is_java_store(content: bytes) -> bool:
    """Return whether a file begins like JKS, JCEKS or PKCS#12."""
    is_pkcs12 = content.startswith(b"\x30") and b"\x02\x01\x03" in content[:8]
    return is_pkcs12 or content.startswith(_JKS_MAGICS)


def identity_of_store(content: bytes, store_password: str, key_password: str) -> Identity:
    """Return the first key of a store. Each password stands in for a missing other one."""
    if content.startswith(_JKS_MAGICS):
        keys = [each for each in _jks_entries(content, store_password) if each.key]
        if not keys or not keys[0].chain:
            raise ValueError(_NO_KEY)
        der = _recovered_key(keys[0].key, key_password or store_password)
        return _identity(_loaded_key(der, None), keys[0].chain)
    from cryptography.hazmat.primitives.serialization import Encoding

    try:
        store = _pkcs12(content, store_password or key_password)
    except ValueError as error:
        limit = "If the key has a password of its own, give it that of the store"
        raise ValueError(f"{error}. {limit}: PKCS#12 is read with one password") from None
    if store.key is None or store.cert is None:
        raise ValueError(_NO_KEY)
    return _identity(store.key, [each.public_bytes(Encoding.DER) for each in _chain(store)])


def _chain(store: PKCS12KeyAndCertificates) -> list[Certificate]:
    """Return the certificate of the key and its issuers. A renewed issuer keeps its subject."""
    chain = [store.cert.certificate] if store.cert else []
    others = [each.certificate for each in store.additional_certs]
    while chain and (last := chain[-1]).issuer != last.subject:
        named = [each for each in others if each.subject == last.issuer and each not in chain]
        if not named:
            break
        chain.append(next((each for each in named if _has_signed(each, last)), named[0]))
    return chain


def _has_signed(issuer: Certificate, certificate: Certificate) -> bool:
    from cryptography.exceptions import InvalidSignature, UnsupportedAlgorithm

    try:
        certificate.verify_directly_issued_by(issuer)
    except InvalidSignature, UnsupportedAlgorithm, ValueError, TypeError:
        return False
    return True


def identity_of_pem(chain: str, key: str, password: str) -> Identity:
    """Return the identity in two texts. As in Kafka, spaces can replace their line breaks."""
    keys = [(kind, der) for kind, der in _pem_blocks(key) if kind.endswith("PRIVATE KEY")]
    if len(keys) != 1:
        raise ValueError("must contain one private key in PEM format")
    is_encrypted = keys[0][0].startswith("ENCRYPTED")
    if is_encrypted and not password:
        raise ValueError("is encrypted: set the password of the key")
    loaded = _loaded_key(keys[0][1], password.encode() if is_encrypted else None)
    return _identity(loaded, certificates_of_pem(chain))


def certificates_of_pem(text: str) -> list[bytes]:
    """Return the certificates in a text, in DER."""
    found = [der for kind, der in _pem_blocks(text) if kind == "CERTIFICATE"]
    if not found:
        raise ValueError("has no certificate in PEM format")
    return found


def trusted_of_store(content: bytes, password: str) -> list[bytes]:
    """Return the certificates that Java trusts, in DER. The issuers of a key are not among them."""
    if content.startswith(_JKS_MAGICS):
        found = [each.chain[0] for each in _jks_entries(content, password) if each.chain]
    else:
        found = _trusted_of_pkcs12(content, password)
    if not found:
        raise ValueError("contains no certificate: import that of your CA with keytool -importcert")
    return found


def _trusted_of_pkcs12(content: bytes, password: str) -> list[bytes]:
    from cryptography.hazmat.primitives.serialization import Encoding

    store = _pkcs12(content, password)
    others = store.additional_certs
    if store.key is not None:  # a store without a key has no purpose but trust
        if marked := marked_certificates(content, password):
            return marked
        # Java's marks are unreadable. keytool stores a trusted issuer a second time, with an alias;
        # in a chain, an issuer has no alias, or is named after its subject.
        counts, chain = Counter(each.certificate for each in others), _chain(store)
        others = [
            each
            for each in others
            if not re.match(rb"$|[A-Z0-9.]+=", each.friendly_name or b"")
            and (each.certificate not in chain or counts[each.certificate] > 1)
        ]
    entries = [*others, store.cert] if store.cert else others
    return [each.certificate.public_bytes(Encoding.DER) for each in entries]


def _pem_blocks(text: str) -> list[tuple[str, bytes]]:
    try:
        return [(kind, b64decode(body)) for kind, body in re.findall(_PEM_BLOCK, text)]
    except ValueError:
        raise ValueError("has a damaged block of PEM") from None


def _loaded_key(der: bytes, password: bytes | None) -> PrivateKeyTypes:
    from cryptography.exceptions import UnsupportedAlgorithm
    from cryptography.hazmat.primitives.serialization import load_der_private_key

    try:  # the validation of RSA would hold the event loop while certificates are renewed
        return load_der_private_key(der, password, unsafe_skip_rsa_key_validation=True)
    except ValueError, TypeError, UnsupportedAlgorithm:
        cause = "the password of the key is wrong" if password else "the key is damaged"
        raise ValueError(f"cannot be loaded: {cause}, or its algorithm is unknown") from None


def _identity(key: PrivateKeyTypes, chain: Sequence[bytes]) -> Identity:
    from cryptography.hazmat.primitives import serialization as forms

    password = os.urandom(32).hex().encode()
    encryption = forms.BestAvailableEncryption(password)
    pem = key.private_bytes(forms.Encoding.PEM, forms.PrivateFormat.PKCS8, encryption)
    return Identity("".join(map(ssl.DER_cert_to_PEM_cert, chain)).encode() + pem, password)


def _pkcs12(content: bytes, password: str) -> PKCS12KeyAndCertificates:
    from cryptography.exceptions import InternalError, UnsupportedAlgorithm
    from cryptography.hazmat.primitives.serialization.pkcs12 import load_pkcs12

    try:
        with warnings.catch_warnings():
            warnings.simplefilter("ignore")  # about BER, which Bouncy Castle writes
            return load_pkcs12(content, password.encode() or None)
    except ValueError, TypeError, InternalError, UnsupportedAlgorithm:
        cause = "its password is wrong" if password else "its password is not set"
        raise ValueError(f"cannot be opened: {cause}, {_CHECK_PASSWORD}") from None


class _Entry(NamedTuple):
    key: bytes
    """Encrypted; empty for a trusted certificate."""
    chain: list[bytes]


class _Reader:
    def __init__(self, content: bytes) -> None:
        self._content = content
        self.position = 0

    def take(self, size: int) -> bytes:
        start, self.position = self.position, self.position + size
        if self.position > len(self._content):
            raise ValueError("is damaged: it ends too early; copy the whole file again")
        return self._content[start : self.position]

    def number(self, size: int = 4) -> int:
        return int.from_bytes(self.take(size))

    def der_value(self) -> bytes:
        """Skip the tag of an element of DER, and return its content."""
        length = self.take(2)[1]
        return self.take(length if length < 0x80 else self.number(length - 0x80))


def _jks_entries(content: bytes, password: str) -> list[_Entry]:
    """Without a password, the checksum is not verified, as in Java."""
    reader = _Reader(content)
    reader.take(4)
    version = reader.number()
    if version not in (1, 2):
        raise ValueError(f"has the unknown version {version} of JKS")

    def certificate() -> bytes:
        if version == 2:
            reader.take(reader.number(2))  # "X.509"
        return reader.take(reader.number())

    entries = []
    for _ in range(reader.number()):
        tag = reader.number()
        reader.take(reader.number(2) + 8)  # alias and date
        if tag == 1:
            key = reader.take(reader.number())
            entries.append(_Entry(key, [certificate() for _ in range(reader.number())]))
        elif tag == 2:
            entries.append(_Entry(b"", [certificate()]))
        else:
            raise ValueError(f"has an entry of the unknown kind {tag}: {_CONVERT}")
    signed = password.encode("utf-16-be") + b"Mighty Aphrodite" + content[: reader.position]
    checksum = reader.take(_SHA1_BYTES)
    if password and not hmac.compare_digest(hashlib.sha1(signed).digest(), checksum):
        raise ValueError(f"cannot be opened: its password is wrong, {_CHECK_PASSWORD}")
    return entries


def _recovered_key(protected: bytes, password: str) -> bytes:
    """Decrypt an EncryptedPrivateKeyInfo of JKS: salt, key XOR a chain of hashes, checksum."""
    info = _Reader(_Reader(protected).der_value())
    if not info.der_value().startswith(_KEY_PROTECTOR):
        raise ValueError(f"has a key in the format JCEKS: {_CONVERT}")
    data, secret = info.der_value(), password.encode("utf-16-be")
    block, encrypted, stream = data[:_SHA1_BYTES], data[_SHA1_BYTES:-_SHA1_BYTES], bytearray()
    while len(stream) < len(encrypted):
        block = hashlib.sha1(secret + block).digest()
        stream += block
    key = bytes(a ^ b for a, b in zip(encrypted, stream, strict=False))
    if not hmac.compare_digest(hashlib.sha1(secret + key).digest(), data[-_SHA1_BYTES:]):
        cause = "wrong" if password else "not set"
        raise KeyPasswordError(f"cannot be opened: the password of its key is {cause}")
    return key
