"""The merged metadata of a cluster, the topics in use, and the settings of a group.

It does no I/O, and imports only other pure code.
"""

from duolog_protocol.compiled import prefer_binaries

prefer_binaries(__name__)
