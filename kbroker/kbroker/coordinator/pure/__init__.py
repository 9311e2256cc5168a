"""The timers of a coordinator, and the encoding, writing and replay of its records.

It does no I/O, and imports only other pure code.
"""

from duolog_protocol.compiled import prefer_binaries

prefer_binaries(__name__)
