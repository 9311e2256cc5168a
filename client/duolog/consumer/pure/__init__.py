"""The consumer's decisions: positions, group membership, assignors and the jobs of `run`.

It does no I/O, and imports only other pure code.
"""

from duolog_protocol.compiled import prefer_binaries

prefer_binaries(__name__)
