"""The transaction log, snapshots and epoch files.

It uses no event loop, and imports only `wire`.
"""
