"""The state of a ZooKeeper session and of its watches.

It does no I/O, and imports only other pure code.
"""
