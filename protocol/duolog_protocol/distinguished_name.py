"""The subject of a certificate as text, in the form that ACLs use.

Owns the conversion from a DER certificate to the text that Java's
`getSubjectX500Principal().getName()` prints, and the check whether a text is such a name. The
conversion follows RFC 2253 and Java's deviations from it, so that ACLs written for ZooKeeper still
match. Only TLS verifies certificates.

Source: X.501, X.690 (DER), RFC 2253; ZooKeeper `X509AuthenticationProvider`; the behaviour of Java
17 in edge cases, which the tests list.
"""

import re
from typing import Final

from .der import SEQUENCE, DerReader
from .errors import DecodeError

MAX_NAME_CHARS: Final = 1024
"""Maximum length of a subject; an ACL entry can hold no more."""

_SET: Final = 0x31
_OID: Final = 0x06
_EXPLICIT_VERSION: Final = 0xA0
_STRINGS: Final = {0x0C, 0x13, 0x14, 0x16, 0x1B, 0x1E}
"""String tags that Java decodes as UTF-8: UTF8, Printable, T61, IA5, General, and even BMP."""
_KEYWORDS: Final = {
    "2.5.4.3": "CN",
    "2.5.4.6": "C",
    "2.5.4.7": "L",
    "2.5.4.8": "ST",
    "2.5.4.9": "STREET",
    "2.5.4.10": "O",
    "2.5.4.11": "OU",
    "0.9.2342.19200300.100.1.1": "UID",
    "0.9.2342.19200300.100.1.25": "DC",
}
_KNOWN_KEYWORDS: Final = frozenset(_KEYWORDS.values()) | {
    "S",
    "T",
    "IP",
    "DNQ",
    "DNQUALIFIER",
    "SURNAME",
    "GIVENNAME",
    "INITIALS",
    "GENERATION",
    "EMAIL",
    "EMAILADDRESS",
    "SERIALNUMBER",
}
_ESCAPED: Final = re.compile(r'[,=+<>#;"\\]')
_OBJECT_ID: Final = re.compile(r"(?:OID\.)?0*(?:[01]\.0*[0-3]?[0-9]|2\.[0-9]+)(?:\.[0-9]+)*")
_HEX_VALUE: Final = re.compile(r"#((?:[0-9A-Fa-f]{2}){2,})")
_PLAIN_VALUE: Final = re.compile(r'(?:[^,;+"\\<>]|\\(?:[0-9A-Fa-f]{2}|[,=+<>#;"\\ \n]))*')
_QUOTED_VALUE: Final = re.compile(r'"(?:[^"\\]|\\(?:[0-9A-Fa-f]{2}|[,=+<>#;"\\ \n]))*" *')


def _from_issuer(certificate: bytes) -> DerReader:
    fields = DerReader(certificate).enter(SEQUENCE).enter(SEQUENCE)
    if fields.next_tag() == _EXPLICIT_VERSION:
        fields.skip()
    for _ in ("serialNumber", "signature"):
        fields.skip()
    return fields


def _from_validity(certificate: bytes) -> DerReader:
    fields = _from_issuer(certificate)
    fields.skip()
    return fields


def issuer_name(certificate: bytes) -> str:
    """Return the issuer of a DER certificate, as `subject_name` does. Raises DecodeError."""
    return format_name(_from_issuer(certificate).element())


def subject_name(certificate: bytes) -> str:
    """Return the subject of a DER certificate, "" if it is empty. Raises DecodeError."""
    fields = _from_validity(certificate)
    fields.skip()
    name = format_name(fields.element())
    if len(name) > MAX_NAME_CHARS:
        raise DecodeError(f"subject of {len(name)} characters exceeds {MAX_NAME_CHARS}")
    return name


def public_key_info(certificate: bytes) -> bytes:
    """Return the encoded public key of a DER certificate. Raises DecodeError."""
    fields = _from_validity(certificate)
    fields.skip()
    fields.skip()
    return fields.element()


def format_name(der: bytes) -> str:
    """Convert a DER `Name` to text, its last part first. Raises DecodeError."""
    parts: list[str] = []
    name = DerReader(der).enter(SEQUENCE)
    while name.has_more():
        pairs = name.enter(_SET)
        texts: list[str] = []
        while pairs.has_more():
            pair = pairs.enter(SEQUENCE)
            texts.append(_format_pair(pair.content(_OID), pair.element()))
        parts.append("+".join(texts))
    return ",".join(reversed(parts))


def is_name(text: str) -> bool:
    """Return whether Java's `X500Principal` accepts the text as a distinguished name; "" is one."""
    if text == "":
        return True
    position = 0
    while True:
        keyword, equals, _ = text[position:].partition("=")
        if not equals or not _is_keyword(keyword.strip()):
            return False
        position += len(keyword) + 1
        end = _value_end(text, position)
        if end < 0:
            return False
        if end == len(text):
            return True
        if text[end] not in ",;+":
            return False
        position = end + 1


def _is_keyword(keyword: str) -> bool:
    upper = keyword.upper()
    return upper in _KNOWN_KEYWORDS or _OBJECT_ID.fullmatch(upper) is not None


def _value_end(text: str, start: int) -> int:
    """Return the end of the value that begins at `start`, or -1 if it is invalid."""
    while text.startswith((" ", "\n"), start):
        start += 1
    if text.startswith('"', start):
        found = _QUOTED_VALUE.match(text, start)
        return found.end() if found is not None else -1
    found = _PLAIN_VALUE.match(text, start)
    assert found is not None
    if text.startswith("#", start):
        value = _HEX_VALUE.fullmatch(found[0])
        if value is None or not _is_element(bytes.fromhex(value[1])):
            return -1
    return found.end()


def _is_element(der: bytes) -> bool:
    reader = DerReader(der)
    try:
        reader.skip()
    except DecodeError:
        return False
    return not reader.has_more()


def _format_pair(oid: bytes, element: bytes) -> str:
    dotted = _dotted(oid)
    keyword = _KEYWORDS.get(dotted)
    value = DerReader(element)
    if keyword is None or element[0] not in _STRINGS:
        return f"{keyword or dotted}=#{element.hex()}"
    text = value.content(element[0]).decode("utf-8", "replace")
    text = _ESCAPED.sub(r"\\\g<0>", text).replace("\0", "\\00")
    inner = text.strip(" \r")
    if not inner:
        return f"{keyword}=" + "".join(f"\\{each}" for each in text)
    start = text.index(inner[0])
    before, after = text[:start], text[start + len(inner) :]
    return "".join((f"{keyword}=", *(f"\\{e}" for e in before), inner, *(f"\\{e}" for e in after)))


def _dotted(oid: bytes) -> str:
    numbers: list[int] = []
    value = 0
    for byte in oid:
        value = value << 7 | byte & 0x7F
        if not byte & 0x80:
            numbers.append(value)
            value = 0
    if not numbers or oid[-1] & 0x80:
        raise DecodeError(f"object identifier {oid.hex()} is incomplete")
    first = min(numbers[0] // 40, 2)
    return ".".join(map(str, [first, numbers[0] - 40 * first, *numbers[1:]]))
