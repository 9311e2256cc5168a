"""The bytes of zkserver: its clients' requests, its peers' messages, and its transactions.

It does no I/O, and imports no other folder of zkserver.
"""
