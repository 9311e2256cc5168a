"""The log directory: syncs, retention and the schedule of compactions."""
