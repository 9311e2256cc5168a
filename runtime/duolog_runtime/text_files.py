"""Recognizes the encoding of text files as editors and shells save them."""

from __future__ import annotations

import codecs


def encoding_of(start: bytes) -> str:
    """Return the codec for a file with these first bytes: UTF-16 if it has that byte-order mark,
    otherwise UTF-8. The codec removes the mark."""
    is_utf_16 = start.startswith((codecs.BOM_UTF16_LE, codecs.BOM_UTF16_BE))
    return "utf-16" if is_utf_16 else "utf-8-sig"
