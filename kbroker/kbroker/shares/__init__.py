"""Pure parts of share groups (KIP-932): members, acquired records, sessions, stored state."""
