"""Producer settings, read from `AMENDS_PRODUCER__<NAME>` and `AMENDS_MODE`."""

from __future__ import annotations

from pathlib import Path
from typing import Annotated, Literal

from pydantic import Field, SecretStr, field_validator

from amends.common.config.section import Section
from amends.producers.encryption import Encrypter
from amends.producers.model.outcome import Limits
from amends.schemas.payload.codec import RESULT_BYTES_MAX

Milliseconds = Annotated[int, Field(ge=1)]

RECORD_BYTES_MAX = 1_000_000
"""The largest record that the Kafka client sends.

The payload limits leave room for ids and headers, and in a STARTED event also for the contract.
"""

InputBytes = Annotated[int, Field(ge=1_024, le=RECORD_BYTES_MAX - 100_000)]
OutputBytes = Annotated[int, Field(ge=1_024, le=RECORD_BYTES_MAX - 50_000)]


class ProducerSettings(Section):
    """Settings for how an agent's process records its workflows.

    Attributes:
        mode: `enforce` enables everything. `observe` records calls and plans rollbacks, but never rejects, delays or
            undoes a call. `off` runs tools without recording them.
        agent_id: The agent name for workflows that do not specify one.
        overlay_file: A YAML or JSON file of contracts that override those from code and MCP servers. See
            `amends docs reference/contract-files`.
        lease_ms: How long an agent may go without a heartbeat before its workflow counts as failed.
        call_max_ms: How long a call may run before it counts as hung, unless its own `timeout` or lease is longer.
            Heartbeats for the call and its agent then stop, so the outcome becomes unknown and the workflow fails.
        confirm_within_ms: How long to wait, on leaving a workflow's `with` block, for the processor to confirm the
            outcome. Set it higher than the time that a processor failover takes.
        standing_within_ms: How long a workflow waits for the processor to answer its lookup, or to confirm its start.
        owed_within_ms: How long a call waits for the pending writes of earlier calls to reach the ledger.
        write_within_ms: How long a ledger write may take before it counts as failed or uncertain.
        input_bytes_max: The size limit for a call's arguments. A larger call is rejected before it runs.
        output_bytes_max: The size limit for a recorded result. A larger result is stored as a prefix and a digest. The
            step can still be undone, but its result cannot be returned to an agent that repeats the call.
        approvals: Which calls need an operator's approval. `declared` covers tools that declare it; `irreversible` adds
            every irreversible call.
        approval_within_ms: How long a call waits for approval before it raises `NotApproved`. The operator can still
            decide later, and the agent then repeats the call. Unless this is set, a protected agent that can pause
            does so at once.
        outside: What a tool with side effects does when called outside a workflow: `refuse` raises an error, and
            `single-step` runs it as a workflow of its own. Takes effect once `use(default_runtime())` has been called.
        encryption_key: The public key (PEM) used to encrypt secret arguments that an undo needs. Without it, calls with
            such arguments are rejected.
        gate_connections: The URLs and credentials for the requests of the gate's checks, keyed by the connection name
            used in contracts, with the keys of a compensator's connection, as in
            `AMENDS_PRODUCER__GATE_CONNECTIONS__SHOP__TOKEN`. Use the credentials of the agent's tools.
    """

    mode: Literal["off", "observe", "enforce"] = "enforce"
    agent_id: str = ""
    overlay_file: Path | None = None
    lease_ms: Milliseconds = 30_000
    call_max_ms: Milliseconds = 3_600_000
    confirm_within_ms: Milliseconds = 10_000
    standing_within_ms: Milliseconds = 10_000
    owed_within_ms: Milliseconds = 10_000
    write_within_ms: Annotated[Milliseconds, Field(ge=100)] = 10_000
    input_bytes_max: InputBytes = 512 * 1024
    output_bytes_max: OutputBytes = RESULT_BYTES_MAX
    approvals: Literal["declared", "irreversible"] = "declared"
    approval_within_ms: Milliseconds = 60_000
    outside: Literal["refuse", "single-step"] = "refuse"
    encryption_key: SecretStr | None = None  # masked, in case the private key is supplied by mistake
    gate_connections: dict[str, dict[str, SecretStr]] = Field(default_factory=dict)

    @field_validator("encryption_key")
    @classmethod
    def _is_a_key(cls, key: SecretStr | None) -> SecretStr | None:
        if key is not None:
            Encrypter(key.get_secret_value())
        return key

    @property
    def limits(self) -> Limits:
        """The size limits for recorded inputs and outputs."""
        return Limits(self.input_bytes_max, self.output_bytes_max)
