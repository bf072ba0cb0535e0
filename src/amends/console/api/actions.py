"""Routes that act. They check the caller's role and leave everything else to the action service."""

from __future__ import annotations

from dataclasses import dataclass, fields
from typing import Annotated

from fastapi import APIRouter, Query, Request
from pydantic import ConfigDict, Field, with_config

from amends.console.api.errors import ApiError, ApiRoute
from amends.console.api.lane_roles import limit_option, permission_for
from amends.console.api.queries import Read, current_state
from amends.console.api.services import Console
from amends.console.auth.identity import Identity
from amends.console.auth.rules import Actor, Operator, Viewer
from amends.console.client.messages import ActionBatch, BulkPreview, BulkRun, Reply
from amends.console.decisions.model import (
    Action,
    ActionOption,
    ActionRequest,
    ActionResult,
    Bulk,
    Outcome,
    Target,
)
from amends.console.store.trimming import trim_filter

router = APIRouter(route_class=ApiRoute, tags=["actions"])

_STATUSES = {
    Outcome.CONFLICT: 409,
    Outcome.REFUSED: 422,
    Outcome.NOT_FOUND: 404,
    Outcome.NOT_WRITTEN: 503,
    Outcome.MAYBE_WRITTEN: 504,
}


class OptionParameters(Read):
    target: Target
    id: str = Field(description="The incident id, dead letter id, workflow id, tool or lane.")
    by: str | None = Field(default=None, description="Who would act. Ignored unless the console has no login.")


@with_config(ConfigDict(extra="forbid"))
@dataclass(frozen=True, slots=True)
class SingleAction(ActionRequest):
    """One action. Copy `action`, `target`, `id`, `version` and `step_id` from an option, and add a `reason`."""

    by: str | None = None
    dry_run: bool = False


def require_role(who: Identity, action: Action) -> None:
    """Answer 403 unless the user's role allows the action."""
    who.require(permission_for(action))


@router.get("/actions")
def list_options(
    console: Console, who: Viewer, query: Annotated[OptionParameters, Query()]
) -> Reply[list[ActionOption]]:
    """List the actions that are possible now, best first, each with its consequence and its risk."""
    state = query.state(console)
    options = console.actions.options(query.target, query.id, who.acting_name(query.by))
    return Reply(state=state, data=[limit_option(console, who, each) for each in options])


@router.post("/actions")
def perform_action(console: Console, who: Actor, body: SingleAction) -> Reply[ActionResult]:
    """Perform one action. `approve` and `reject` need the approver role, all others the operator role.

    With `version`, the action applies only if its subject has not changed; otherwise the status is 409. An action that
    has a risk, such as undoing a call twice, is refused with 422 unless `accept_risk` is set. The status 503 means
    that nothing was written, and 504 that Kafka did not acknowledge the write.

    `block` and `unblock` take the target `agent`, with an id such as `shopper` or `shopper, release v2, tenant acme`.
    """
    require_role(who, body.action)
    request = ActionRequest(**{field.name: getattr(body, field.name) for field in fields(ActionRequest)})
    result = console.actions.perform(request, who.acting_name(body.by), dry_run=body.dry_run)
    if not result.ok:
        raise ApiError(_STATUSES[result.outcome], result.outcome.replace("-", "_"), result.message, result)
    return Reply(data=result, state=current_state(console))


@router.post("/actions/batch")
def perform_actions(console: Console, who: Actor, body: ActionBatch) -> Reply[list[ActionResult]]:
    """Perform several actions. The status is 200 even if some fail: check the `outcome` of each result."""
    for request in body.requests:
        require_role(who, request.action)
    results = console.actions.perform_all(body.requests, who.acting_name(body.by), dry_run=body.dry_run)
    return Reply(data=results, state=current_state(console))


@router.post("/bulk")
def preview_bulk(console: Console, who: Operator, body: BulkPreview) -> Reply[Bulk]:
    """Freeze what a filter matches, with the count, the total amount and what will be skipped. Writes nothing.

    Needs the operator role.
    """
    wanted = trim_filter(console.store, body.filter)
    bulk = console.actions.preview(body.action, wanted, who.acting_name(body.by), who.explain_lanes)
    return Reply(data=bulk, state=current_state(console))


@router.post("/bulk/{bulk_id}/run")
def run_bulk(request: Request, console: Console, who: Operator, bulk_id: str, body: BulkRun) -> Reply[Bulk]:
    """Act on exactly what the preview showed. Needs the operator role.

    A second run writes nothing, and its `message` says who ran it first.
    """
    require_role(who, console.actions.progress(bulk_id).action)
    login = request.app.state.access.record_login(who)
    bulk = console.actions.run(bulk_id, who.acting_name(body.by), body.reason, body.evidence, login=login)
    return Reply(data=bulk, state=current_state(console))


@router.get("/bulk/{bulk_id}")
def get_bulk(console: Console, bulk_id: str) -> Reply[Bulk]:
    """Return the progress of a bulk action. Poll until `finished` is true."""
    return Reply(state=current_state(console), data=console.actions.progress(bulk_id))
