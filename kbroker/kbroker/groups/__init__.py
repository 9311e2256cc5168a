"""The group coordinator: members of classic, consumer and share groups, and committed offsets.

It may import `coordinator` and the folders below that one; see the docstring of `kbroker`.
"""
