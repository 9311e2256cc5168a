"""The transaction coordinator, its markers, and the check that a write belongs to a transaction.

It may import `groups` and the folders below that one; see the docstring of `kbroker`.
"""
