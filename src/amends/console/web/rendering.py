"""Renders templates, with the context that every page shares."""

from __future__ import annotations

import hashlib
import re
from collections.abc import Mapping
from dataclasses import replace
from datetime import tzinfo
from http import HTTPStatus
from importlib.metadata import version
from urllib.parse import quote, unquote

from fastapi import Request
from fastapi.responses import HTMLResponse
from jinja2 import Environment, PackageLoader, StrictUndefined

from amends.common.clock import wall_ms
from amends.console.api.services import services_of
from amends.console.auth.identity import Permission
from amends.console.auth.origins import safe_return_path
from amends.console.auth.pages import LoginPage
from amends.console.auth.rules import csrf_token, identity_of
from amends.console.decisions.runbook import runbook_section
from amends.console.store.audit.report import format_undo_time
from amends.console.views.causes import simplify_error
from amends.console.views.lists.period import format_time_field
from amends.console.views.read_model import IncidentFilter
from amends.console.views.times import format_timestamp
from amends.console.web import links
from amends.console.web.display import folding, money, rewinds, text, times, words, workflows

THEME_COOKIE = "amends_theme"
ZONE_COOKIE = "amends_zone"
THEMES = ("light", "dark")


def _element_id(*parts: object) -> str:
    """Return an id by which a live update recognises an element, whatever characters the parts contain."""
    return "e" + hashlib.sha256(ascii(parts).encode()).hexdigest()[:16]


_templates = Environment(
    loader=PackageLoader("amends.console.web"),
    autoescape=True,
    finalize=text.show_value,
    undefined=StrictUndefined,
    trim_blocks=True,
    lstrip_blocks=True,
    auto_reload=False,
)
_templates.globals.update(
    links=links,
    words=words,
    folding=folding,
    workflow_parts=workflows,
    split_cause=text.split_cause,
    describe_cause=text.describe_cause,
    rewind_words=rewinds,
    element_id=_element_id,
    runbook_section=runbook_section,
    release=version("amends"),
)
_templates.filters.update(
    amount=money.format_amount,
    local=times.format_local,
    counted=times.format_count,
    duration=times.format_duration,
    error=simplify_error,
    number="{:,}".format,
    payload=text.format_payload,
    relative=times.format_relative,
    sentence=text.capitalize,
    short=text.shorten,
    time_field=format_time_field,
    timestamp=format_timestamp,
    totals=money.parse_totals,
    undo_time=format_undo_time,
)


def find_zone(request: Request) -> tzinfo:
    """Return the time zone that the reader has chosen."""
    return times.find_zone(unquote(request.cookies.get(ZONE_COOKIE, "")))


def render_page(request: Request, template: str, *, status: int = 200, **context: object) -> HTMLResponse:
    """Render a page inside the console's frame."""
    store = services_of(request).store
    identity = identity_of(request)
    incidents, approvals, _ = store.open_counts()
    notice = request.app.state.notices.get(request.query_params.get("notice", ""))
    if notice and notice.workflow_id:  # a page updates itself, so its notice must not outlive the decision's success
        since = IncidentFilter(workflow=notice.workflow_id, since_ms=notice.at_ms, needs_attention=True)
        for row in store.incidents(since, limit=1).rows:
            news = f"An incident has opened since your decision: {row.incident.summary}"
            notice = replace(notice, tone="bad", title="This needs an operator again.", text=news)
    frame = {
        "identity": identity,
        "roles": {
            role
            for role, permission in (("operator", Permission.OPERATE), ("approver", Permission.APPROVE))
            if identity is not None and identity.may(permission)
        },
        "freshness": store.freshness(),
        "notice": notice,
        "full": "full" in request.query_params,
        "open_counts": {"incidents": incidents, "approvals": approvals},
        "csrf_token": csrf_token(request),
    }
    return _render(request, template, status, {**frame, **context})


def render_login(request: Request, page: LoginPage) -> HTMLResponse:
    """Render the login page."""
    return _render(request, "login.html", 200, {"page": page, "csrf_token": csrf_token(request)})


def render_error(request: Request, status: int, message: str) -> HTMLResponse:
    """Render an error. The page shows no data, because the visitor may not be logged in."""
    title = words.ERRORS.get(status) or HTTPStatus(status).phrase
    # A form cannot be sent again by a link, so the way back leads to the page that showed it.
    back = safe_return_path(re.sub(r"^https?://[^/]*", "", request.headers.get("referer", "")))
    return _render(request, "error.html", status, {"status": status, "title": title, "message": message, "back": back})


def _render(request: Request, template: str, status: int, context: Mapping[str, object]) -> HTMLResponse:
    theme = request.cookies.get(THEME_COOKIE)
    here = f"{quote(request.scope['path'], safe='/:')}?{request.query_params}" if request.method == "GET" else "/"
    shared = {
        "now_ms": wall_ms(),
        "theme": theme if theme in THEMES else None,
        "zone": find_zone(request),
        "here": here.rstrip("?"),
        "query": request.query_params,
    }
    return HTMLResponse(_templates.get_template(template).render({**shared, **context}), status)
