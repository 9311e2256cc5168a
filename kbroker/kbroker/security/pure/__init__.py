"""Principals, SASL exchanges, ACLs and quotas.

It does no I/O, and imports only other pure code.
"""
