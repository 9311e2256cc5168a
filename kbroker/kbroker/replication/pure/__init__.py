"""The rules of one partition: ISR, high watermark, truncation, handover and waiting requests.

It does no I/O, and imports only other pure code.
"""

from duolog_protocol.compiled import prefer_binaries

prefer_binaries(__name__)
