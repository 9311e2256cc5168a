"""The code that encodes and decodes every message of duolog's own (native) protocol.

The build compiles these modules with mypyc.
"""
