"""ZAB, the protocol with which an ensemble elects a leader and replicates its log. It does no I/O.

Begin with the transcripts of an election and a write in `docs/concepts/zab.md`. Then read:

1. `peer`: the state machine, which changes roles. `peer_events` has its inputs and outputs.
2. `election`: the votes for the server with the newest log.
3. `leader` and `follower`: the new epoch, the synchronization, and then the broadcast.
4. `synchronization`: whether a follower gets records, a truncation or a snapshot.
5. `broadcast`: when a proposal is committed. `quorum` says what counts as a majority.
6. `ledger`: what is on this server's disk, and what is still being written.

It imports only `wire`.
"""
