"""Apache ZooKeeper's own tests, with zkserver in place of its server."""
