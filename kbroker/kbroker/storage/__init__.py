"""The files of a broker: segments, indexes and checkpoints; recovery, retention and compaction."""
