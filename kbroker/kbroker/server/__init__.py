"""The running broker: everything that uses sockets, timers, threads or ZooKeeper."""
