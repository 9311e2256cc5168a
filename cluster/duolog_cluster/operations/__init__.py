"""Code for operating a running cluster, which the `duolog` command and the web console share.

It reads the state of the cluster and finds its problems. It also plans how to move replicas between
brokers, and how to restore records that a broker has removed from a log.
"""
