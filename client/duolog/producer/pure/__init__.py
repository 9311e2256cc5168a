"""The producer's batches: partitions, linger, memory, retries and sequence numbers.

It does no I/O, and imports only other pure code.
"""

from duolog_protocol.compiled import prefer_binaries

prefer_binaries(__name__)
