"""The client protocols of zkserver, native and jute, and its transactions."""
