"""What makes a process a server: flags, signals, output, memory and HTTP endpoints.

It may import every other folder of the runtime. The client never imports it.
"""
