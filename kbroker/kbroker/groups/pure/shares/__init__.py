"""The coordinator's side of share groups (KIP-932): their members and their delivery state."""
