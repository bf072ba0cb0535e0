"""The one check that keeps a role which is limited to some lanes from acting outside them.

The access rule of every write calls it, for pages and the API alike. It finds the lanes of what the request names. A
route that it does not know has no lane, and so needs an unlimited role. A page asks the same functions before it shows
a form, and a preview skips what they would refuse.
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
from amends.console.rewind.model import is_included, root_run
from amends.console.rewind.selection import list_lanes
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

    def explain() -> str:
        console.rewinds.runs.state.refresh()
        if subjects is None:
            return _explain_route(request, who)
        return next(filter(None, (_explain_subject(console, who, *each) for each in subjects)), "")

    try:
        why = await run_in_threadpool(explain)
    except Refused as unknown:
        raise AccessDenied(str(unknown), 404, "not_found") from None
    except KafkaFault as fault:
        raise AccessDenied(f"Nothing was written: {fault}", 503, "not_written") from None
    if why:
        raise AccessDenied(f"Nothing was changed. {why}")


def explain_page(request: Request, who: Identity) -> str:
    """Return why the caller's lanes do not cover the rewind or bulk action of a page, or "" if they do."""
    try:
        return _explain_route(request, who)
    except Refused as unknown:
        return str(unknown)


def _explain_route(request: Request, who: Identity) -> str:
    if Permission.OPERATE not in who.lanes:
        return ""
    return who.explain_lanes(_find_route_lanes(services_of(request), request.path_params, who))


def limit_option(console: Services, who: Identity, option: ActionOption) -> ActionOption:
    """Return an option that is marked as unavailable if the caller's lanes do not cover it."""
    try:
        why = _explain_subject(console, who, option.action, option.target, option.id)
    except Refused as unknown:
        why = str(unknown)
    return replace(option, unavailable=why or option.unavailable)


def _explain_subject(console: Services, who: Identity, action: Action, target: Target, id: str) -> str:
    permission = permission_for(action)
    return who.explain_lanes(find_lanes(console, target, id), permission) if permission in who.lanes else ""


def permission_for(action: Action) -> Permission:
    return Permission.APPROVE if ACTIONS[action].role == "approver" else Permission.OPERATE


async def read_fields(request: Request) -> dict[str, str]:
    """Return a form's fields, trimmed. Ids travel in the query, because browsers rewrite line breaks in form fields."""
    form = await request.form()
    return {**{name: value.strip() for name, value in form.items() if isinstance(value, str)}, **request.query_params}


async def _read_subjects(request: Request) -> list[Subject]:
    path = request.scope["path"]
    try:
        body: Any = await (request.json() if path.startswith(PREFIX) else read_fields(request))
        actions = body["requests"] if path.endswith("/batch") else [body]
        return [(Action(each["action"]), Target(each["target"]), str(each["id"])) for each in actions]
    except (KeyError, TypeError, ValueError):
        raise AccessDenied("The request names no valid action, target and id.", 422, "refused") from None


def _find_route_lanes(console: Services, ids: Mapping[str, str], who: Identity) -> Collection[str]:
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
    members = filter(is_included, console.rewinds.members(id, limit=None).rows)
    lanes = _find_run_lanes(console, set(map(root_run, members)))
    if not lanes and who.name in (rewind.created_by, rewind.started_by):  # its members are all left out, or lost
        return who.lanes[Permission.OPERATE]
    return lanes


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
    return {lane for root in roots for lane in list_lanes(trees.get(root, {}))}
