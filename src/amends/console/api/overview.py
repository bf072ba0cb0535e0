"""Routes about the installation as a whole."""

from __future__ import annotations

from importlib.metadata import version
from typing import Annotated

from fastapi import APIRouter, Query
from pydantic import Field

from amends.common.clock import wall_ms
from amends.console.api.errors import ApiRoute
from amends.console.api.queries import Read, current_state
from amends.console.api.services import Console
from amends.console.auth.rules import Viewer
from amends.console.client.messages import PAGE_MAX, NameKind, Reply, Session
from amends.console.store.rows import LaneRow, Overview, PauseRow, RatePoint, WaitingUndo

router = APIRouter(route_class=ApiRoute, tags=["overview"])

Plain = Annotated[Read, Query()]


class RateParameters(Read):
    span_ms: int = Field(default=3_600_000, ge=60_000, le=90 * 86_400_000, description="How far to look back.")
    points: int = Field(default=60, ge=1, le=PAGE_MAX)


class UndoParameters(Read):
    tool: str | None = None
    lane: str | None = None
    limit: int = Field(default=50, ge=1, le=10 * PAGE_MAX)


@router.get("/session")
def get_session(console: Console, who: Viewer) -> Reply[Session]:
    """Return the caller's name and roles."""
    session = Session(
        name=who.name,
        roles=sorted(who.roles),
        method=who.method,
        limit_all_rollbacks=console.settings.limit_all_rollbacks,
        version=version("amends"),
        ledger_topic=console.kafka.topics.ledger,
    )
    return Reply(data=session, state=current_state(console))


@router.get("/overview")
def get_overview(console: Console, query: Plain) -> Reply[Overview]:
    """Return open incidents by cause, the money at risk, closing undo windows, lanes and lag."""
    return Reply(state=query.state(console), data=console.store.overview(wall_ms()))


@router.get("/rates")
def get_rates(console: Console, query: Annotated[RateParameters, Query()]) -> Reply[list[RatePoint]]:
    """Return how many workflows and undos started and ended in each interval, oldest first."""
    return Reply(state=query.state(console), data=list(console.store.rates(wall_ms(), query.span_ms, query.points)))


@router.get("/lanes")
def list_lanes(console: Console, query: Plain) -> Reply[list[LaneRow]]:
    """List the lanes with their consumers, lag and waiting undos."""
    return Reply(state=query.state(console), data=list(console.store.lanes()))


@router.get("/pauses")
def list_pauses(console: Console, query: Plain) -> Reply[list[PauseRow]]:
    """List the paused tools and lanes."""
    return Reply(state=query.state(console), data=list(console.store.pauses()))


@router.get("/undos")
def list_waiting_undos(console: Console, query: Annotated[UndoParameters, Query()]) -> Reply[list[WaitingUndo]]:
    """List the steps that are marked for compensation and have not been undone."""
    state = query.state(console)
    return Reply(state=state, data=list(console.store.waiting_undos(query.tool, query.lane, query.limit)))


@router.get("/names/{kind}")
def list_names(console: Console, kind: NameKind, query: Plain) -> Reply[list[str]]:
    """List the agents, tools or lanes that filters can match."""
    return Reply(state=query.state(console), data=console.store.names(kind.value))
