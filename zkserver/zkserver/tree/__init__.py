"""The replicated state: znodes, quotas, sessions and snapshots.

It does no I/O, and imports only `wire`.
"""
