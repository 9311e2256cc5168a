"""The interface for files, and the threads that call it.

It may import `net`, `settings` and `system`. The client never imports it.
"""
