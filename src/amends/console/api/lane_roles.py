"""The one check that keeps a role which is limited to some lanes from acting outside them.

The access rule of every write calls it, for pages and the API alike. It finds the lanes of what the request names. A
route that it does not know has no lane, and so needs an unlimited role.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping
from dataclasses import replace
from typing import Any

from fastapi import Request
from fastapi.concurrency import run_in_threadpool

from amends.console.actions.interfaces import ROLLBACK_PREFIX
from amends.console.api.services import Services, services_of
from amends.console.auth.identity import AccessDenied, Identity, Permission
from amends.console.client.messages import PREFIX
from amends.console.decisions.incidents import Refused
from amends.console.decisions.model import Action, ActionOption, MemberState, Target
from amends.console.decisions.planning.action_table import ACTIONS
from amends.console.decisions.planning.context import Context
from amends.console.decisions.planning.workflow_plans import find_run
from amends.console.rewind.model import RewindStatus, is_included
from amends.console.views.effects.footprint import RunId
from amends.kafka.errors import KafkaFault
from amends.schemas.rules.incident_decisions import PAUSED_KIND

NO_LANE = ""
_PREVIEWS = ("/bulk", "/rewinds")  # they write nothing to the ledger
_RUNS_OF_TOOL = 20  # how many of a tool's latest runs show its lane

Subject = tuple[Action, Target, str]


async def require_own_lanes(request: Request, who: Identity) -> None:
    """Raise `AccessDenied` unless everything that a write acts on lies within the caller's lanes."""
    path = request.scope["path"].removeprefix(PREFIX)
    if path in _PREVIEWS:
        return
    subjects = await _read_subjects(request) if path in ("/actions", "/actions/batch") else None
    console = services_of(request)

    def check() -> None:
        console.rewinds.runs.state.refresh()
        if subjects is None and Permission.OPERATE in who.lanes:
            who.require_lanes(Permission.OPERATE, _find_route_lanes(console, path, request.path_params, who))
        for subject in subjects or ():
            _require_subject(console, who, *subject)

    try:
        await run_in_threadpool(check)
    except AccessDenied as denied:
        remedy = " Or select only what lies in your lanes." if subjects is None else ""
        raise AccessDenied(f"Nothing was changed. {denied}{remedy}") from None
    except Refused as unknown:
        raise AccessDenied(str(unknown), 404, "not_found") from None
    except KafkaFault as fault:
        raise AccessDenied(f"Nothing was written: {fault}", 503, "not_written") from None


def limit_option(console: Services, who: Identity, option: ActionOption) -> ActionOption:
    """Return an option that is marked as unavailable if the caller's lanes do not cover it."""
    try:
        _require_subject(console, who, option.action, option.target, option.id)
    except (AccessDenied, Refused) as denied:
        return replace(option, unavailable=str(denied))
    return option


def _require_subject(console: Services, who: Identity, action: Action, target: Target, id: str) -> None:
    permission = permission_for(action)
    if permission in who.lanes:
        who.require_lanes(permission, find_lanes(console, target, id))


def permission_for(action: Action) -> Permission:
    return Permission.APPROVE if ACTIONS[action].role == "approver" else Permission.OPERATE


async def read_fields(request: Request) -> dict[str, str]:
    """Return a form's fields. Ids travel in the query, because browsers rewrite line breaks in form fields."""
    form = await request.form()
    return {**{name: value for name, value in form.items() if isinstance(value, str)}, **request.query_params}


async def _read_subjects(request: Request) -> list[Subject]:
    path = request.scope["path"]
    try:
        body: Any = await (request.json() if path.startswith(PREFIX) else read_fields(request))
        actions = body["requests"] if path.endswith("/batch") else [body]
        return [(Action(each["action"]), Target(each["target"]), str(each["id"])) for each in actions]
    except (KeyError, TypeError, ValueError):
        raise AccessDenied("The request names no valid action, target and id.", 422, "refused") from None


def _find_route_lanes(console: Services, path: str, ids: Mapping[str, str], who: Identity) -> Collection[str]:
    if "incident_id" in ids:
        return find_lanes(console, Target.INCIDENT, ids["incident_id"])
    id = ids.get("rewind_id") or ids.get("bulk_id")
    if id is None:
        return {NO_LANE}
    if not id.startswith(ROLLBACK_PREFIX):
        chosen = (each.id for each in console.actions.progress(id).members if each.state is not MemberState.SKIPPED)
        lanes = {lane for each in chosen for lane in find_lanes(console, Target.INCIDENT, each)}
        return lanes or who.lanes[Permission.OPERATE]  # with no member left, it writes nothing
    rewind = console.rewinds.get(id)
    is_own_preview = rewind.status is RewindStatus.PREVIEW and rewind.created_by == who.name
    if is_own_preview and path.endswith("/leave-out"):  # that is how other teams' workflows are taken out
        return who.lanes[Permission.OPERATE]
    if rewind.is_interrupted and rewind.started_by == who.name:  # it has lost its members, and can only be dismissed
        return who.lanes[Permission.OPERATE]
    members = filter(is_included, console.rewinds.members(id, limit=None).rows)
    return _find_run_lanes(console, {(each.workflow_id, each.workflow_offset) for each in members})


def find_lanes(console: Services, target: Target, id: str) -> set[str]:
    """Return the lanes that an action on a subject can affect. Raises NotFound."""
    context = Context(console.rewinds.runs.state, "", 0)
    if target is Target.LANE:
        return {id}
    if target is Target.TOOL:
        with console.store.reading_runs() as runs:
            latest = [row.id for row in runs.select({"tool": id}, 0, None, _RUNS_OF_TOOL)]
            return {call.lane for run in runs.footprints(latest).values() for call in run.calls if call.tool == id}
    if target is Target.WORKFLOW:
        return _find_run_lanes(console, {find_run(id, context).instance})
    if target is Target.DEAD_LETTER:
        letter = context.state.dead_letter(id)
        if letter is not None and letter.incident_id:  # a redrive decides that incident
            return find_lanes(console, Target.INCIDENT, letter.incident_id)
    if target is Target.INCIDENT:
        incident = context.find_incident(id.partition(".")[0])
        if incident.kind == PAUSED_KIND and incident.tool_name:
            return find_lanes(console, Target.TOOL, incident.tool_name) or {NO_LANE}
        return {incident.lane}
    return {NO_LANE}


def _find_run_lanes(console: Services, roots: set[RunId]) -> set[str]:
    """Return the lanes of the calls of some runs and of their descendants."""
    trees = console.rewinds.runs.read_trees(roots)
    lanes = set() if trees.keys() == roots else {NO_LANE}
    for tree in trees.values():
        known = {workflow_id for workflow_id, _ in tree}
        for run in tree.values():
            lanes.update(call.lane for call in run.calls)
            if run.is_running or not known.issuperset(run.children):  # it may have calls in any lane
                lanes.add(NO_LANE)
    return lanes
