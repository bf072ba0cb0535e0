"""Read the failure policy stored in a workflow's header, and the times at which it applies."""

from __future__ import annotations

from amends.processors.model.idle_gaps import IdleGaps
from amends.processors.model.state.header import RUNNING, Header
from amends.processors.model.state.step import Step
from amends.schemas.contract import Around, Contract, Effect
from amends.schemas.policy import DEFAULT, Policy, UnreadablePolicy, decode_policy

POLICY_BYTES_MAX = 4_096


def policy_text_to_store(data: bytes | None) -> str:
    """Return the policy text to store in the header.

    An oversized policy is truncated rather than dropped, so that it is reported as unreadable.
    """
    return "" if not data else data[:POLICY_BYTES_MAX].decode("utf-8", "replace")


def policy_of(header: Header) -> Policy:
    """Return the workflow's policy, or the default if it is missing or unreadable (see `policy_error`)."""
    if not header.policy:
        return DEFAULT
    try:
        return decode_policy(header.policy.encode())
    except UnreadablePolicy:
        return DEFAULT


def find_around(header: Header, step: Step, contract: Contract | None) -> Around | None:
    """Return what the tool, or else the policy, says of earlier undos while this step waits for an operator."""
    if contract is not None and contract.around_waiting is not None:
        return contract.around_waiting
    policy = policy_of(header)
    return policy.before_irreversible if step.effect is Effect.IRREVERSIBLE else policy.around_waiting


def policy_error(header: Header) -> str | None:
    """Return why the policy cannot be read, or None if it can."""
    try:
        if header.policy:
            decode_policy(header.policy.encode())
    except UnreadablePolicy as error:
        return str(error)
    return None


def lease_due_ms(header: Header, idle_gaps: IdleGaps, as_of_ms: int | None = None) -> int:
    """Return when the agent's lease expires. Idle gaps do not extend a pause, during which no heartbeat is expected."""
    if header.lease.stop is not None and header.pause is not None:
        return header.armed_at_ms + header.lease.duration_ms
    return idle_gaps.heartbeat_due_ms(header.armed_at_ms, header.lease.duration_ms, as_of_ms)


def finish_due_ms(header: Header) -> int:
    """Return when a workflow that failed past its pivot must be finished before it becomes an incident."""
    return header.failures.finishing_since_ms + policy_of(header).finish_within_ms


def is_being_finished(header: Header) -> bool:
    """Whether an agent is finishing a workflow that failed past its pivot, and no overrun has been reported yet."""
    if not header.failures.finishing_since_ms or header.lease.awaits_agent or header.phase is not RUNNING:
        return False
    closed = (incident.closed_at_ms for incident in header.incidents if incident.kind == "unfinished")
    return all(closed_ms is not None and closed_ms < finish_due_ms(header) for closed_ms in closed)
