"""Compare zkserver with Apache ZooKeeper over ZooKeeper's own protocol, jute."""
