"""Gives a producer's batch the codec of its topic (`compression.type`).

The records and all other fields of the header stay as they are.

Source: Kafka `LogValidator.validateMessagesAndAssignOffsetsCompressed`, KIP-390.
"""

from duolog_protocol.batches.batch_headers import CODEC_MASK, HEADER_BYTES, read_header
from duolog_protocol.batches.batch_walks import WalkedBatch, WalkSteps, chunks_of
from duolog_protocol.batches.compression import Codec, Compressor
from duolog_protocol.batches.records import encode_batch_header
from duolog_protocol.checksums import Buffer
from duolog_protocol.errors import MessageTooLargeError

from .record_validation import walk_ahead


def walk_and_recompress(
    batch: Buffer, codec: Codec, level: int | None, max_bytes: int
) -> WalkSteps[WalkedBatch]:
    """Do what `walk_ahead` does, and return a valid batch with another codec.

    The work ends with an error in the result as soon as the new batch exceeds `max_bytes`.
    """
    walked = yield from walk_ahead(batch)
    if isinstance(walked.result, str) or (header := read_header(walked)).codec == codec:
        return walked
    chunks, plain_bytes = chunks_of(walked, 0, header, keep=True), None
    if codec == Codec.ZSTD:  # the size selects the memory of zstd, and some clients need it
        plain_bytes = 0
        for chunk, _ in chunks:
            plain_bytes += len(chunk)
            yield len(chunk) if header.codec else 0
    compressor = Compressor(codec, plain_bytes, level)
    for chunk, _ in chunks:
        compressor.add(chunk)
        if compressor.written_bytes > max_bytes:
            break
        yield len(chunk)
    if compressor.written_bytes > max_bytes or (
        HEADER_BYTES + len(records := compressor.finish()) > max_bytes
    ):
        walked.error_class = MessageTooLargeError
        walked.result = (
            f"batch of {len(walked)} bytes exceeds max.message.bytes={max_bytes} with the "
            "topic's compression.type: send smaller batches, or change one of these settings"
        )
        return walked
    found = WalkedBatch(
        encode_batch_header(
            records,
            attributes=header.attributes & ~CODEC_MASK | codec,
            last_offset_delta=header.last_offset_delta,
            base_timestamp=header.base_timestamp,
            max_timestamp=header.max_timestamp,
            producer_id=header.producer_id,
            producer_epoch=header.producer_epoch,
            base_sequence=header.base_sequence,
            records_count=header.records_count,
        )
    )
    found.result = walked.result
    return found
