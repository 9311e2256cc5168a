"""The rules of one partition, without I/O: ISR, high watermark, producers, limits and settings."""
