"""Runs the log directory: syncs, retention, disk space and the schedule of compactions."""
