"""Record keys, partitioning, step ids and idempotency keys.

Every client keys records by the raw UTF-8 workflow id and partitions them with murmur2. This must be explicit, because
librdkafka defaults to CRC32 while the JVM client and aiokafka use murmur2.

- A run's *salt* is the random scope id in its STARTED, if that ends in `+salt`. Status records repeat it. It keeps ids
  unique across ledgers. Runs begun by 0.2.0, or in its format, have none.
- A step id is a hash of the run, its salt, the call id and the epoch. If the service is not idempotent, the attempt is
  included too, because a step is at most one effect.
- A call's idempotency key is `amends-do-` and a hash of the step id. An intercepted request keeps its caller's key,
  which STARTED records as `own_key`, and which later attempts and probes use.
- An undo's idempotency key is `amends-undo-` and a hash of the step id and the generation.
- An undo's Redis key is `<prefix>:undo:{<workflow hash>}:<undo key>`, and always expires.
"""

from __future__ import annotations

from hashlib import sha256
from struct import unpack_from

_MASK = 0xFFFFFFFF
_M = 0x5BD1E995


def murmur2(data: bytes) -> int:
    """Return Kafka's 32-bit murmur2 of `data`, unsigned (org.apache.kafka.common.utils.Utils.murmur2)."""
    length = len(data)
    h = (0x9747B28C ^ length) & _MASK
    whole = length & ~3
    for word in unpack_from(f"<{length // 4}I", data):
        k = (word * _M) & _MASK
        k = ((k ^ (k >> 24)) * _M) & _MASK
        h = ((h * _M) & _MASK) ^ k
    tail = data[whole:]
    if tail:
        h = ((h ^ int.from_bytes(tail, "little")) * _M) & _MASK
    h = ((h ^ (h >> 13)) * _M) & _MASK
    return h ^ (h >> 15)


def partition_for(key: bytes, partitions: int) -> int:
    """Return the partition that the Java client's default partitioner chooses for `key`."""
    return (murmur2(key) & 0x7FFFFFFF) % partitions


def record_key(workflow_id: str) -> bytes:
    """Return the Kafka key of a workflow: its id in raw UTF-8."""
    return workflow_id.encode()


ARCHIVE_KEY_PREFIX = b"\x00archived\x00"  # no workflow id starts with a NUL


def archive_key(workflow_id: str) -> bytes:
    """Return the key in `amends.workflows` for the last status record of a rolled-back workflow that was evicted."""
    return ARCHIVE_KEY_PREFIX + record_key(workflow_id)


def partition_copy_key(incident_id: str, partition: int) -> bytes:
    """Return the key in `amends.incidents` for one partition's copy of an incident that all partitions share."""
    return archive_key(f"{partition}\x00{incident_id}")


def incident_id_of(key: bytes) -> bytes:
    """Return the incident id in a key of `amends.incidents`, which may be that of a partition's copy."""
    return key.rpartition(b"\x00")[2]


def is_archive_key(key: bytes | None) -> bool:
    """Whether a status record is an archived copy, which readers that list current workflows must skip."""
    return key is not None and key.startswith(ARCHIVE_KEY_PREFIX)


def _digest(*parts: str) -> str:
    # Prefix each part with its length, so that different lists of parts never give the same input.
    data = b""
    for part in parts:
        raw = part.encode("utf-8", "surrogatepass")
        data += len(raw).to_bytes(4) + raw
    return sha256(data).hexdigest()[:32]


CREDIT_PREFIX = "sub-agent/"
"""Begins the call id of a step that has no effect, and only counts a sub-agent's call for its parent."""
MCP_CALL_MARK = "#mcp/"
"""Follows the tool-call id in the call id of an MCP call that the tool makes."""

SALT_SUFFIX = "+salt"
"""Ends the scope id in a workflow's STARTED if that id is part of the workflow's step ids."""


def salt_of(scope: str) -> str:
    """Return the salt of a run that `scope` began, or "" if its step ids have none, as in 0.2.0."""
    return scope if scope.endswith(SALT_SUFFIX) else ""


def step_id(
    workflow_id: str, workflow_offset: int, call_id: str, epoch: int, attempt: str | None = None, salt: str = ""
) -> str:
    """Return a step's id, as 32 hex digits.

    Pass `attempt` for a tool that is not idempotent. Each send is then its own step, because a step is at most one
    effect. The `salt` distinguishes runs with the same id and offset on different ledgers.
    """
    parts = ("step", workflow_id, str(workflow_offset), call_id, str(epoch), attempt or "")
    return _digest(*parts, salt) if salt else _digest(*parts)


_RETRY_OF = "-retry-of-"


def retry_attempt(attempt: str, first_step: str) -> str:
    """Return the id of an attempt that retries `first_step` in a step of its own, and so may repeat its effect.

    The link is part of the id because processors of every release store that.
    """
    return f"{attempt}{_RETRY_OF}{first_step}"


def retried_step(attempt: str) -> str:
    """Return the step that `retry_attempt` linked an attempt to, or "" if there is none."""
    return attempt.partition(_RETRY_OF)[2]


def forward_key(step: str) -> str:
    """Return the idempotency key of a step's call. All attempts share it."""
    return "amends-do-" + _digest("do", step)


def undo_key(step: str, generation: int) -> str:
    """Return the idempotency key of a step's undo. All attempts of one generation share it."""
    return "amends-undo-" + _digest("undo", step, str(generation))


PAUSE_SNAPSHOT_KEY = b"\x00paused"
"""The ledger key of a pause's snapshot. An empty snapshot under it changes no state."""

BREAKER_RESET_PREFIX = b"\x00mended\x00"


def breaker_reset_key(tool_name: str) -> bytes:
    """Return the ledger key for an operator's reset of a tool's circuit breaker.

    The event belongs to no workflow. It is written to every partition, because each has its own circuit breaker.
    """
    return BREAKER_RESET_PREFIX + tool_name.encode()


def incident_id(workflow_id: str, workflow_offset: int, kind: str, subject: str) -> str:
    """Return a deterministic incident id, so that recomputing an incident never creates a second one."""
    return _digest("incident", workflow_id, str(workflow_offset), kind, subject)


def digest(data: bytes) -> str:
    """Return the SHA-256 of `data` as 64 hex digits."""
    return sha256(data).hexdigest()


def instance_of(attempt: str) -> str:
    """Return the scope that has made an attempt."""
    return attempt.partition(_RETRY_OF)[0].rpartition("-")[0]


def is_attempt_of(attempt: str, instance: str) -> bool:
    """Return whether the scope `instance` has made an attempt."""
    return attempt.startswith(instance) and not attempt[len(instance) :][:1].isalnum()
