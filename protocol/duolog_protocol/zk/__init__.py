"""The messages of zkserver's two client protocols: ZooKeeper's (jute) and duolog's own (native)."""
