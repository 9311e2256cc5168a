"""Logins, ACLs and quotas, with the key stores, password files and tokens that they need.

It may import only `metadata`.
"""
