"""The broker's settings for groups, and their limits.

It does no I/O, and imports only other pure code.
"""
