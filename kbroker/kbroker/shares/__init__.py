"""Delivers a partition's records to share groups (KIP-932), on the partition's leader.

The members of these groups belong to `groups`. It may import `transactions` and the folders below
that one; see the docstring of `kbroker`.
"""
