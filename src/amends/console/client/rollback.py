"""Selects, previews, confirms and requests rollbacks that begin together, as `amends workflows undo` does."""

from __future__ import annotations

from collections.abc import Collection, Mapping, Sequence
from itertools import chain, islice
from typing import cast

from amends.common.clock import wall_ms
from amends.console.cli.exit_codes import NEEDS_ATTENTION, NOT_FOUND, Stop
from amends.console.cli.output import follow_up, show_json, show_note, show_table
from amends.console.client.decide import confirm, print_write_result, require_accepted
from amends.console.client.impact_text import show_impact
from amends.console.client.interface import Backend
from amends.console.decisions.model import (
    Action,
    ActionRequest,
    ActionResult,
    Outcome,
    Target,
)
from amends.console.decisions.planning.bulk_rollback import replay_trees
from amends.console.decisions.planning.context import Context, StateView
from amends.console.decisions.rollback import (
    OperatorRequest,
    RollbackTarget,
    reason_to_skip,
    select_rollback_targets,
    target_from_ledger,
    target_from_status,
)
from amends.console.operations.write_decision import require_reason
from amends.console.views.effects.footprint import list_unsettled, list_uses, sum_calls, warn_of_unseen
from amends.console.views.effects.impact import build_impact
from amends.console.views.effects.order import find_order
from amends.console.views.read_model import WorkflowFilter
from amends.console.views.steps import LedgerEntry
from amends.schemas._record import Record
from amends.schemas.commands import StatusRecord
from amends.schemas.text import escape_line, format_count

TOTALLED_MAX = 20
"""Each named workflow is read on its own, so the totals of more would take too long."""


def find_rollback_target(backend: Backend, workflow_id: str) -> RollbackTarget:
    """Return the workflow run that a rollback request would target. Raises Stop if there is none."""
    status = backend.workflow_status(workflow_id)
    if status is not None:
        return target_from_status(status)
    found = target_from_ledger(workflow_id, backend.ledger_entries(workflow_id))
    if found is None:
        raise Stop(f"there is no workflow {workflow_id!r} on {backend.ledger_topic}", NOT_FOUND)
    return found


def find_matching_targets(backend: Backend, wanted: WorkflowFilter, request: OperatorRequest) -> list[RollbackTarget]:
    """Return the matching workflows. Their ancestors are read too, because a child may be left to one."""
    rows = list(backend.find_workflows(wanted, None).rows)
    known = {row.workflow_id for row in rows}
    for row in rows:  # also visits the ancestors that it appends
        if row.parent_workflow_id and row.parent_workflow_id not in known:
            known.add(row.parent_workflow_id)
            rows.extend(filter(None, [backend.workflow_status(row.parent_workflow_id)]))
    return select_rollback_targets(rows, wanted, request)


def request_rollbacks(
    backend: Backend,
    subjects: Sequence[RollbackTarget],
    request: OperatorRequest,
    *,
    dry_run: bool,
    yes: bool,
    as_json: bool,
    kafka: str | None,
) -> None:
    """Preview the rollbacks, ask for confirmation and write the requests. Raises Stop if none would have an effect."""
    require_reason(request.reason)
    skipped = {found.workflow_id: why for found in subjects if (why := reason_to_skip(found, request))}
    candidates = [_action(found, request) for found in subjects if found.workflow_id not in skipped]
    planned = backend.actions.perform_all(candidates, request.by, dry_run=True)
    for action, result in zip(candidates, planned, strict=True):
        if result.outcome is Outcome.CONFLICT:
            skipped[action.id] = result.message
        else:
            require_accepted(result)
            if result.warning:
                show_note(escape_line(f"{action.id}: {result.warning}"))
    if not as_json:
        show_table(
            ["workflow", "phase", "agent", "result"],
            [
                (s.workflow_id, s.phase or "evicted", s.agent_id, skipped.get(s.workflow_id, "will be rolled back"))
                for s in subjects
            ],
            none="no matching workflows",
        )
    wanted = [action for action in candidates if action.id not in skipped]
    if subjects and not wanted:
        why = skipped[subjects[0].workflow_id] if as_json else "see the result column"
        raise Stop(f"nothing to roll back: {why.removeprefix('nothing to roll back: ')}", NEEDS_ATTENTION)
    _show_effects(backend, wanted, as_json=as_json)
    results = [result for result in planned if result.ok]
    if wanted and not dry_run:
        confirm(f"Roll back {format_count(len(wanted), 'workflow')}?", yes=yes)
        results = backend.actions.perform_all(wanted, request.by)
    report_rollbacks(backend, wanted, results, {} if as_json else None, dry_run=dry_run, kafka=kafka)


def report_rollbacks(
    backend: Backend,
    wanted: Sequence[ActionRequest],
    results: Sequence[ActionResult],
    json_keys: Mapping[str, object] | None,
    *,
    dry_run: bool,
    kafka: str | None,
) -> None:
    """Print what was written: as text, or as JSON with the further `json_keys`. Raises Stop if a request failed."""
    written = [position for result in results for position in result.written]
    if json_keys is not None:
        events = [event for result in results for event in result.events]
        show_json({"requests": events, "written": written, **json_keys})
    else:
        shows = (
            follow_up("workflows show", action.id, kafka)
            for action, each in zip(wanted, results, strict=True)
            if each.outcome is not Outcome.NEEDS_SECOND
        )
        print_write_result(backend, written, dry_run, "\n  ".join(shows))
    failed = [(action, result) for action, result in zip(wanted, results, strict=True) if not result.ok]
    if failed:
        names = ", ".join(action.id for action, _ in failed)
        show_note(f"{len(failed):,} of {format_count(len(wanted), 'request')} failed: {names}")
        require_accepted(min((result for _, result in failed), key=lambda result: result.outcome is Outcome.CONFLICT))


def _show_effects(backend: Backend, actions: Sequence[ActionRequest], *, as_json: bool) -> None:
    """Print the totals of a few entire rollbacks, and warn if the order of several may matter."""
    may_overlap = len(actions) > 1
    if actions and len(actions) <= TOTALLED_MAX and not as_json and actions[0].savepoint is None:
        starts = {each.id: each.version or 0 for each in actions}
        context = Context(cast("StateView", _RunReader(backend, starts)), "", wall_ms())
        trees = replay_trees(starts.items(), context)
        below = {run for tree in trees.values() for run in islice(tree, 1, None)}
        roots = [tree for run, tree in trees.items() if run not in below]
        show_impact(build_impact([sum_calls(list_unsettled(tree), context.now_ms) for tree in roots]))
        calls = [list_uses(tree) for tree in roots]
        if warning := warn_of_unseen([*chain(*calls)]):
            show_note(warning)
        may_overlap = len(trees) < len(starts) or any(find_order(calls).after)
    if may_overlap:
        show_note(
            "These rollbacks begin together, even where the workflows changed the same records. `amends rewind` "
            "undoes such workflows newest first."
        )


class _RunReader(Record):
    """The part of `StateView` that `replay_trees` reads. `starts` has the offsets that are known, by workflow id."""

    backend: Backend
    starts: Mapping[str, int]

    def entries(self, key: str) -> list[LedgerEntry]:
        return self.backend.ledger_entries(key, self.starts.get(key))

    def status(self, workflow_id: str) -> StatusRecord | None:
        return self.backend.workflow_status(workflow_id)

    def prefetch(self, keys: Collection[str]) -> None:
        """Do nothing, because a backend reads one workflow at a time."""


def _action(subject: RollbackTarget, request: OperatorRequest) -> ActionRequest:
    return ActionRequest(
        Action.UNDO,
        Target.WORKFLOW,
        subject.workflow_id,
        request.reason,
        version=subject.workflow_offset,
        savepoint=request.savepoint,
    )
