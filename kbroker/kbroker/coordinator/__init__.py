"""Runs a coordinator on the partitions of an internal topic: loading, writing and timers.

It may import `replication` and the folders below that one; see the docstring of `kbroker`.
"""
