"""Converts the fields of a posted form to a request. No I/O."""

from __future__ import annotations

import re
from collections.abc import Mapping

from amends.console.decisions.incidents import Refused
from amends.console.decisions.model import Action, ActionRequest, Target
from amends.schemas.inputs.durations import parse_duration


def parse_request(fields: Mapping[str, str]) -> ActionRequest:
    """Return the request for a form that was built from an `ActionOption`. Raises Refused."""
    try:
        action = Action(fields.get("action", ""))
        target = Target(fields.get("target", ""))
    except ValueError:
        raise Refused("the form names no known action or target: reload the page") from None
    version = fields.get("version", "")
    if not re.fullmatch(r"(-?[0-9]{1,18})?", version):
        raise Refused("the form's version is not a number: reload the page")
    try:
        valid_for_ms = round(parse_duration(fields.get("valid_for_ms") or "1h"))
    except (ValueError, OverflowError):
        raise Refused("the time to start the call is not a duration such as 30m or 1h") from None
    return ActionRequest(
        action,
        target,
        fields.get("id", ""),
        reason=fields.get("reason", ""),
        version=int(version) if version else None,
        step_id=fields.get("step_id") or None,
        evidence=fields.get("evidence", ""),
        arguments=fields.get("arguments") or None,
        other_names=_is_checked(fields, "other_names"),
        no_effect=_is_checked(fields, "no_effect"),
        accept_risk=_is_checked(fields, "accept_risk"),
        valid_for_ms=valid_for_ms,
        savepoint=fields.get("savepoint") or None,
    )


def _is_checked(fields: Mapping[str, str], name: str) -> bool:
    return fields.get(name, "").lower() in ("on", "true", "yes", "1")
