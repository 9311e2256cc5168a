"""Authentication and ACLs.

It does no I/O, and imports only `wire`.
"""
