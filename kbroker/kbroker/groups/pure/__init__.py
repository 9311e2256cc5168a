"""Classic, consumer and share groups, and their committed offsets.

It does no I/O, and imports only other pure code.
"""

from duolog_protocol.compiled import prefer_binaries

prefer_binaries(__name__)
