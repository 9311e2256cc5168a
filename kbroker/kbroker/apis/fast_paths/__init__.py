"""Fast paths: optimized code for the Produce, Fetch and OffsetCommit requests that clients repeat.

A fast path skips the authorizer and most of the normal request handler; see the module
`network.fast_paths`. The modules `appends`, `shared_fetch` and `partition_sets` execute the
requests, in Kafka's protocol and in duolog's native protocol alike. The modules `kafka_*` decode
and encode Kafka's protocol for them, and the modules `native_*` do so for the native protocol.
"""

from duolog_protocol.compiled import prefer_binaries

prefer_binaries(__name__)
