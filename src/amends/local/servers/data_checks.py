"""Finds damage in a kept data folder before its server starts. It only reads.

Kafka creates a missing partition again, truncates a torn log and sets aside partitions that its metadata lacks. Redis
starts empty without its manifest. Either would lose records without a message.
"""

from __future__ import annotations

import mmap
import re
import struct
from pathlib import Path

METADATA = "__cluster_metadata-0"
WATERMARKS = "replication-offset-checkpoint"
_BATCH_HEADER = struct.Struct(">qi11xi")  # the first offset, the length, and the last offset's distance from the first
_LENGTH_ENDS_AT = 12


def find_kafka_damage(folder: Path) -> str | None:
    """Return what is wrong with a broker's folder, or None if it is new or nothing is missing. Raises OSError."""
    data = folder / "data"
    if not data.exists():
        return "the folder data is missing" if (folder / "server.properties").exists() else None
    identity = _read(data / "meta.properties")
    required = (r"version=1", r"node\.id=\d+", r"cluster\.id=[\w-]{22}", r"directory\.id=[\w-]{22}")
    if not all(re.search(f"^{line}$", identity, re.MULTILINE) for line in required):
        return "data/meta.properties is missing or invalid"
    partitions = sorted(p.name for p in data.iterdir() if re.fullmatch(r".+-\d+", p.name) and p.name != METADATA)
    metadata = [*(data / METADATA).glob("*.checkpoint"), *(data / METADATA).glob("*.log")]
    for topic in dict.fromkeys(name.rpartition("-")[0] for name in partitions):
        if not any(_contains(path, topic.encode()) for path in metadata):
            return f"data/{METADATA} is missing or lacks the topic {topic}"
    if partitions and not (data / WATERMARKS).exists():
        return f"data/{WATERMARKS} is missing"
    for topic, number, end in re.findall(r"^([\w.-]+) (\d+) (\d+)$", _read(data / WATERMARKS), re.MULTILINE):
        name = f"{topic}-{number}"
        # The watermarks are written every few seconds, so they can still list a topic that was just deleted.
        if (found := _read_end_offset(data / name)) < int(end) and not any(data.glob(f"{name}.*-delete")):
            return f"data/{name} has lost records: it ends at offset {found} instead of {end}"
    return None


def find_redis_damage(folder: Path) -> str | None:
    """Return what a Redis folder lacks, or None. The server itself checks the files' contents. Raises OSError."""
    files = folder / "appendonlydir"
    if (files / "appendonly.aof.manifest").exists() or (folder / "appendonly.aof").exists():  # Redis 6 has one file
        return None
    if any(path.stat().st_size for path in files.glob("*.aof")) or "Ready to accept" in _read(folder / "server.log"):
        return "appendonlydir/appendonly.aof.manifest is missing"
    return None


def _read(path: Path) -> str:
    return path.read_text(encoding="latin-1") if path.is_file() else ""


def _contains(path: Path, wanted: bytes) -> bool:
    if not path.stat().st_size:
        return False
    with path.open("rb") as file, mmap.mmap(file.fileno(), 0, access=mmap.ACCESS_READ) as content:
        return content.find(wanted) >= 0


def _read_end_offset(partition: Path) -> int:
    """Return the offset after the last complete batch of a partition's newest segment."""
    segment = max((path for path in partition.glob("*.log") if path.stem.isdecimal()), default=None)
    if segment is None:
        return 0
    end = int(segment.stem)
    position = 0
    size = segment.stat().st_size
    with segment.open("rb") as file:
        while position + _BATCH_HEADER.size <= size:
            file.seek(position)
            first, length, distance = _BATCH_HEADER.unpack(file.read(_BATCH_HEADER.size))
            position += _LENGTH_ENDS_AT + length
            if length <= 0 or position > size:
                break
            end = first + distance + 1
    return end
