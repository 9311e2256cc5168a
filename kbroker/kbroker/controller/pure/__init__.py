"""The decisions of the controller. The parent folder reads their znodes and writes the results.

It does no I/O, and imports only other pure code.
"""
