"""Connections of clients and to other brokers: codecs, limits, the order of responses.

It may import `storage` and the folders below that one; see the docstring of `kbroker`.
"""

from duolog_protocol.compiled import prefer_binaries

prefer_binaries(__name__)
