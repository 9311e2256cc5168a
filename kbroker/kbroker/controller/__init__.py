"""The decisions of the controller and the cluster metadata, as functions without I/O.

`server/control/` reads the znodes for these functions, and writes their results.
"""
