"""The commands that ask whether an undo would meet a conflict (`schemas.rules.undo_requests`).

They are probes, so that pauses and limits apply to them. A check of the deployment alone is exempt from those.
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import suppress
from itertools import islice

from msgspec import DecodeError

from amends.processors.aggregate.workflow import Workflow
from amends.processors.planning.compensation_plan import build_probe, entry
from amends.processors.transitions.undo_requests import find_intent, lacks_undo_arguments
from amends.schemas._record import replace
from amends.schemas.attributes.undo_requests import DRY_AFTER, DRY_ROLE, INTENT_OFFSET
from amends.schemas.attributes.undos import AFTER_UNDO, VERIFY_ARGUMENTS
from amends.schemas.commands import ProbeCommand
from amends.schemas.contract import PYTHON
from amends.schemas.rules.undo_requests import DEPLOYMENT, DryCheck

CHECK_WITHIN_MS = 5 * 60_000
"""Nobody waits for the answers to an older intent, such as one that a rebuild reads."""
CHECKS_AT_ONCE = 4
"""For each workflow. Other users' handlers wait behind these for a process, and that wait uses up their leases."""
LEASE_PER_TRANSACTION_MS = 200


def list_dry_checks(workflow: Workflow, as_of: int, now_ms: int) -> Iterator[ProbeCommand]:
    """Yield a command for each of the first dry checks that have no answer yet."""
    intent = find_intent(workflow.header)
    if intent is None or now_ms > intent.at_ms + CHECK_WITHIN_MS:
        return
    for step in islice(filter(None, map(workflow.find, intent.checks)), CHECKS_AT_ONCE):
        if (contract := workflow.contract_of(step)) is None:
            continue
        undo = entry(workflow, step, contract, now_ms)
        check = DryCheck()
        with suppress(DecodeError):  # any writer of the ledger can send an intent
            check = DryCheck.decode(intent.checks[step.step_id])
        role, handler = ("verify", undo.verify) if undo.guarded else ("undo", undo.handler)
        kind = undo.kind
        if contract.probe is not None and lacks_undo_arguments(step):
            role = "probe"
            handler = contract.probe.handler
            kind = contract.probe.kind
        elif check.asks_only_deployment:
            role = DEPLOYMENT
            handler = undo.handler
        elif undo.compares:  # a capture that is a request uses the connection of its undo
            role = "capture"
            handler = undo.tool_name if undo.kind == PYTHON else undo.handler
        attributes = {
            INTENT_OFFSET: str(intent.offset),
            DRY_ROLE: role,
            DRY_AFTER: intent.checks[step.step_id],
            VERIFY_ARGUMENTS: undo.arguments.decode(),
            AFTER_UNDO: "true",  # so that the answer is never evidence about the call
        }
        probe = build_probe(workflow, step, contract, as_of, now_ms)
        lease_ms = probe.lease_ms + len(check.later_tags) * LEASE_PER_TRANSACTION_MS
        yield replace(
            probe, handler=handler, kind=kind, key=undo.key, attempts=(), lease_ms=lease_ms, attributes=attributes
        )
