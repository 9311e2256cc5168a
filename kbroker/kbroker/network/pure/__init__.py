"""The budget of bytes for producers, and the rate limit of a connection or a replica.

It does no I/O, and imports only other pure code.
"""
