"""Share groups (KIP-932): their members, their progress and its records."""
