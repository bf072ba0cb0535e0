"""Adds the pages, their assets and their error handlers to the console's app.

- Overview: Open incidents by cause, lost effects, money at risk, undo windows about to close, lanes and rates.
- Workflows: A search by id, agent, tool, tenant, release or resource id. For one workflow: its calls, its undos and
  what it waits for. A form below the list starts a bulk rollback.
- Incidents: The history, the plan, the deadline, the runbook and each action with its consequence. If data has changed
  since the call: its old, expected and current values.
- Dead letters: Abandoned undos and unreadable records.
- Approvals: Calls that wait for an approver.
- Lanes: Each lane's state, the undos that wait, and buttons to pause or resume a lane or tool.
- Reports, Audit trail: What was recovered, lost and is at risk; who decided what, and whether it took effect.

A long workflow opens at the step that needs attention, and the other steps are fetched when you unfold them.

A parent and its children are one case. The parent's page, `amends workflows show` and the API's `case` list every
descendant with one total, split into undone, at risk, lost and still in effect. The incident list and its count leave
out approval requests, and parents that only wait for a child's incident; filter by kind to see them.
"""

from __future__ import annotations

from fastapi import FastAPI, Request, Response
from fastapi.exceptions import RequestValidationError
from fastapi.staticfiles import StaticFiles
from starlette.exceptions import HTTPException

from amends.console.advisor.service import Advice
from amends.console.api.services import Services
from amends.console.auth.identity import Permission
from amends.console.auth.rules import requires
from amends.console.store import InvalidCursorError, StoreError
from amends.console.views.lists.period import InvalidFilterError
from amends.console.web.notices import Mailbox, Notice
from amends.console.web.pages import (
    actions,
    advice,
    bulk,
    incidents,
    overview,
    records,
    reports,
    rewind_form,
    rewinds,
    workflows,
)
from amends.console.web.rendering import render_error


def install_pages(app: FastAPI, services: Services) -> None:
    """Add every page, and `/static`."""
    app.state.notices = Mailbox(services.store.database, "notice", Notice)
    app.state.advice = Mailbox(services.store.database, "advice", tuple[str, Advice])
    routers = [overview.router, workflows.router, incidents.router, records.router, actions.router, bulk.router]
    routers += [rewind_form.router, rewinds.router]
    routers.append(reports.router)
    if services.advisor.enabled:
        routers.append(advice.router)
    for router in routers:
        app.include_router(router, dependencies=[requires(Permission.VIEW)], include_in_schema=False)
    app.mount("/static", StaticFiles(packages=[("amends.console.web", "static")]))
    for error in (HTTPException, RequestValidationError, InvalidCursorError, InvalidFilterError, StoreError, Exception):
        app.add_exception_handler(error, _show_error)


def _show_error(request: Request, error: Exception) -> Response:
    match error:
        case HTTPException(status_code=404, detail="Not Found"):
            return render_error(request, 404, "The console has no page at this address.")
        case HTTPException():
            response = render_error(request, error.status_code, error.detail)
            response.headers.update(error.headers or {})
            return response
        case RequestValidationError():
            problems = "; ".join(f"{each['loc'][-1]}: {each['msg']}" for each in error.errors())
            return render_error(request, 400, f"The address has a wrong parameter. {problems}.")
        case InvalidCursorError():
            return render_error(request, 400, "The address names no page of this list. Start from its first page.")
        case InvalidFilterError():
            return render_error(request, 400, str(error))
        case StoreError():
            advice = "If you sent an action, check the audit trail for its result."
            return render_error(request, 503, f"The page cannot be shown now: {error}. {advice}")
        case _:  # the server logs the exception
            message = "The console's log has the cause. If you sent an action, check the audit trail for its result."
            return render_error(request, 500, message)
