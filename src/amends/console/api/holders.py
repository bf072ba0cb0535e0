"""The route that says which workflows hold a resource, for a check before a call."""

from __future__ import annotations

from typing import Annotated

from fastapi import APIRouter, Query
from pydantic import Field

from amends.common.clock import wall_ms
from amends.console.api.errors import ApiError, ApiRoute
from amends.console.api.queries import Number, Read
from amends.console.api.services import Console
from amends.console.client.messages import Reply, Response
from amends.console.store.rows import WorkflowRow

KEYS_MAX = 100

router = APIRouter(route_class=ApiRoute, tags=["workflows"])


class HolderParameters(Read):
    resource: list[str] = Field(
        default=[], max_length=KEYS_MAX, description="An external resource id. May be repeated."
    )
    digest: list[str] = Field(
        default=[], max_length=KEYS_MAX, description="One of the `touches` of a STARTED event. May be repeated."
    )
    within_ms: Number = Field(default=3_600_000, description="Also list closed workflows that changed this recently.")


class Holder(Response):
    """A workflow run, and the resource id or digest that it holds."""

    key: str
    workflow: WorkflowRow


@router.get("/holders")
def list_holders(console: Console, query: Annotated[HolderParameters, Query()]) -> Reply[list[Holder]]:
    """List the open and recent workflow runs that hold any of the resources.

    The digest `*` finds the calls whose resources are not known. An empty list proves nothing about the time after
    `state.as_of_ms`.
    """
    if not query.resource and not query.digest:
        raise ApiError(422, "invalid_request", "name at least one `resource` or `digest`")
    state = query.state(console)
    resources = list(dict.fromkeys(query.resource))
    digests = list(dict.fromkeys(query.digest))
    found = console.store.holders(resources, digests, wall_ms() - query.within_ms)
    return Reply(data=[Holder(key=key, workflow=row) for key, row in found], state=state)
