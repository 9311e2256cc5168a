"""Transactional ids, the states of their transactions, and their stored records.

It does no I/O, and imports only other pure code.
"""
