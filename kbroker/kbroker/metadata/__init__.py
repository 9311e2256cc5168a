"""What all brokers know about the cluster: its image, its znodes, and topic and group settings.

It does no I/O, and imports no other folder of the broker.
"""
