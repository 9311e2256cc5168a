"""Programs written for ZooKeeper, run with Apache ZooKeeper and with zkserver; see README.md."""
