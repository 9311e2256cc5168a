"""The partition leader's side of share groups (KIP-932), without I/O: record locks and sessions."""
