"""What happens to a replica whose log is damaged, incomplete or outdated.

1. `replica_faults`: the defects of each replica, and the state of its repair.
2. `log_repairs`: performs the repairs that are due.
3. `batch_repair`: one of these repairs, which fetches damaged batches from another replica.
4. `set_aside_upkeep`: deletes the records that a repair has set aside, once that is safe.
"""
