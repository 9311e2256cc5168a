"""The control plane: all code of the broker that reads or writes ZooKeeper (duolog's zkserver).

`active_controller/` has the work of the elected controller, and `every_broker/` that of each
broker. The modules at this level serve both.

It may import `network` and the folders below that one; see the docstring of `kbroker`.
"""
