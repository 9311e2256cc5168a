"""Code without I/O that the group and transaction coordinators share.

It includes their timers, and the encoding and writing of their records.
"""
