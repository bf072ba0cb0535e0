"""Publisher settings for dead letters, which contain a whole record of another topic plus headers.

A topic's size limit applies to compressed bytes, so a record that was written compressed can be many times the limit
once it is read. Such a record is compressed again by a separate publisher, which spares small records the CPU cost.
"""

from __future__ import annotations

from amends.kafka.records import Headers
from amends.kafka.settings import KafkaSettings

LETTER_BYTES_MAX = 2_097_152
"""The size limit of a dead-letter topic: a whole record plus headers. It exceeds the client's default limit."""
PLAIN_BYTES_MAX = 1_572_864
"""A larger record must have been written compressed. A smaller one leaves room for the added headers."""
_CLIENT_BYTES_MAX = 1_000_000_000  # The client checks the size before it compresses.


def dead_letter_settings(kafka: KafkaSettings) -> KafkaSettings:
    """Return the settings for a publisher of uncompressed dead letters of up to `PLAIN_BYTES_MAX`."""
    options = {"message.max.bytes": str(LETTER_BYTES_MAX), **kafka.options}
    return kafka.model_copy(update={"options": options})


def compressed_dead_letter_settings(kafka: KafkaSettings) -> KafkaSettings:
    """Return the settings for a publisher that compresses dead letters larger than `PLAIN_BYTES_MAX`."""
    options = {**kafka.options, "message.max.bytes": str(_CLIENT_BYTES_MAX), "compression.type": "zstd"}
    return kafka.model_copy(update={"options": options})


def is_large(key: bytes | None, value: bytes | None, headers: Headers) -> bool:
    """Return whether a dead letter must be compressed."""
    size = len(key or b"") + len(value or b"")
    return size + sum(len(name) + len(content or b"") for name, content in headers) > PLAIN_BYTES_MAX
