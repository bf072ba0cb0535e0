"""Receives the form of a single action."""

from __future__ import annotations

from dataclasses import replace
from typing import Annotated

from fastapi import APIRouter, Depends, HTTPException, Request, Response
from fastapi.responses import RedirectResponse

from amends.console.api.actions import require_role
from amends.console.api.lane_roles import limit_option, read_fields
from amends.console.api.services import services_of
from amends.console.auth.rules import Actor, identity_of
from amends.console.decisions.forms import parse_request
from amends.console.decisions.incidents import Refused
from amends.console.decisions.model import Action, ActionOption, ActionResult, Outcome, Target
from amends.console.store import PayloadsUnavailableError
from amends.console.web.display.words import OUTCOMES
from amends.console.web.links import target_url
from amends.console.web.notices import Notice, redirect_with_notice
from amends.console.web.rendering import render_page

router = APIRouter()

_FAILURES = {Outcome.REFUSED: 422, Outcome.NOT_FOUND: 404, Outcome.NOT_WRITTEN: 503, Outcome.MAYBE_WRITTEN: 504}


Fields = Annotated[dict[str, str], Depends(read_fields)]


def offered_actions(request: Request, target: Target, subject: str) -> list[ActionOption]:
    """Return the actions on a subject, as they apply to the logged-in user."""
    identity = identity_of(request)
    assert identity is not None  # no public page offers actions
    console = services_of(request)
    try:
        return [
            limit_option(console, identity, each) for each in console.actions.options(target, subject, identity.name)
        ]
    except PayloadsUnavailableError:  # no action can be taken without Kafka, but the page is still of use
        return []


@router.get("/actions")
def return_to_subject(target: Target, id: str) -> Response:
    """A refused form is shown again at this address, so a login can lead back to it."""
    return RedirectResponse(target_url(target, id), 303)


@router.post("/actions")
def perform_action(request: Request, who: Actor, fields: Fields) -> Response:
    try:
        action = Action(fields["action"])
        target = Target(fields["target"])
        subject = fields["id"]
    except (KeyError, ValueError):
        raise HTTPException(400, "The form names no valid action. Nothing was done. Reload the page.") from None
    require_role(who, action)
    try:
        result = services_of(request).actions.perform(parse_request(fields), who.acting_name())
    except Refused as refused:
        result = ActionResult(Outcome.REFUSED, str(refused))
    title, tone = OUTCOMES.get(result.outcome, ("Nothing was done.", "bad"))
    notice = Notice(tone, title, result.message.removeprefix("Recorded. "))
    back = target_url(target, subject)
    if result.outcome is Outcome.WRITTEN:
        notice = replace(notice, workflow_id=result.events[0].workflow_id, at_ms=result.events[0].timestamp_ms)
    if result.outcome not in _FAILURES:
        return redirect_with_notice(request, back, notice)
    # The form comes back with what was typed, unless the subject has changed since the operator read it.
    shown = (action, subject, fields.get("version", ""), fields.get("step_id"))
    same = [
        option
        for option in offered_actions(request, target, subject)
        if (option.action, option.id, "" if option.version is None else str(option.version), option.step_id) == shown
    ]
    for field in (each for option in same for each in option.inputs):  # the message names the CLI's options
        notice = replace(notice, text=notice.text.replace(f"--{field.name.replace('_', '-')}", f"“{field.label}”"))
    status = _FAILURES[result.outcome]
    return render_page(request, "action.html", status=status, notice=notice, back=back, options=same, typed=fields)
