"""Fast paths for repeated Produce, Fetch and OffsetCommit requests; see `network.fast_paths`.

`appends`, `shared_fetch` and `partition_sets` serve the requests of both protocols. The modules
`kafka_*` decode and encode Kafka's protocol for them, and `native_paths` uses the native codec.
"""
