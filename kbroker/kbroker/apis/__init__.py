"""Request handlers, one module per family of APIs.

It may import `shares` and the folders below that one; see the docstring of `kbroker`.
"""
