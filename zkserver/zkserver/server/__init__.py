"""The running server: connects the state machines to sockets, timers and the disk.

To follow a write, read:

1. `client_connections`: reads requests, and passes them to the driver.
2. `core_driver`: feeds events to the core and performs its effects. It has two subclasses.
3. `standalone_driver`: a transaction may be applied once this server has synced it.
4. `ensemble_driver`: a transaction becomes a ZAB proposal, and may be applied once it is committed.
5. `peer_connections` and `peer_disk`: the messages and the disk work that ZAB asks for.
6. `zk_server`: creates and stops all these parts.

It may import every other folder except `tools`.
"""
