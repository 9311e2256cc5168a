"""Starts and stops a broker, connects its parts, and reports its metrics.

It may import every other folder, and none of them imports it.
"""

from duolog_protocol.compiled import prefer_binaries

prefer_binaries(__name__)
