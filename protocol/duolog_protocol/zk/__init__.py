"""The two client protocols of zkserver, and the encoding of the transactions in its log.

The protocols are ZooKeeper's (jute) and duolog's own (native).
"""
