"""TLS, certificates, key stores, and the client's side of SASL.

It may import `disk`, `net`, `settings` and `system`.
"""
