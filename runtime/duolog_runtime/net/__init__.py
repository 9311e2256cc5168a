"""TCP connections, listening sockets and host names.

It may import `settings` and `system`.
"""
