"""The console's `/healthz`, `/livez` and `/metrics`. The first two need no login, so they name no data or address.

- `/healthz`: 200 when the data is current. 503 while the console catches up or cannot read Kafka.
- `/livez`: 200 while the process responds. Use it for probes, so that the console stays reachable without Kafka.
- `/metrics`: Prometheus metrics.

Without Kafka, the console still starts and shows its last state and how old that is. Actions fail until Kafka is back.
"""

from __future__ import annotations

from fastapi import APIRouter, Request, Response
from fastapi.responses import JSONResponse

from amends.common.clock import wall_ms
from amends.console.api.services import Console, services_of
from amends.console.client.messages import State
from amends.console.metrics import CONTENT_TYPE, render_metrics
from amends.console.store.rows import Freshness

router = APIRouter(include_in_schema=False)


def _describe(freshness: Freshness) -> dict[str, object]:
    state = State.describe(freshness, wall_ms())
    problem = "still catching up with Kafka" if freshness.connected else "not following Kafka; the log has the cause"
    return {
        "healthy": state.current,
        "reason": "" if state.current else problem,
        "state_age_ms": state.age_ms,
        "records_behind": freshness.records_behind,
    }


@router.get("/healthz")
def healthz(console: Console) -> Response:
    """Answer 503 while the data is not current."""
    body = _describe(console.store.freshness())
    return JSONResponse(body, 200 if body["healthy"] else 503)


@router.get("/livez")
async def livez(request: Request) -> Response:
    """Answer 200 also without Kafka: a restart would not help, and the last state is still worth showing.

    This does not use the thread pool, which actions can fill while they wait for Kafka. FastAPI would run the
    `Console` dependency there.
    """
    return JSONResponse(_describe(services_of(request).store.freshness()))


@router.get("/metrics")
def metrics(console: Console) -> Response:
    """Return the Prometheus metrics. The middleware requires a login unless `public_metrics` is set."""
    return Response(render_metrics(console.store, wall_ms()), media_type=CONTENT_TYPE)
