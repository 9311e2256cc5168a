"""Record locks, acknowledgements and share sessions.

It does no I/O, and imports only other pure code.
"""
