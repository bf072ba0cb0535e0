"""Combine the health checks of the services into one."""

from __future__ import annotations

import json
from collections.abc import Sequence
from concurrent.futures import ThreadPoolExecutor

from amends.common.http_requests import NoResponseError, send_request
from amends.common.monitoring.health_server import Health
from amends.local.serve.service import Service

REQUEST_S = 3
NO_ANSWER = Health(False, "it does not answer")


def check_health(services: Sequence[Service]) -> Health:
    """Ask every service. Only an essential one can call for a restart, because a restart interrupts undos."""
    with ThreadPoolExecutor(len(services)) as threads:
        answers = list(zip(services, threads.map(ask_service, services), strict=True))
    failing = [(service, health) for service, health in answers if not health.healthy]
    return Health(
        healthy=not failing,
        reason="; ".join(f"{service.name}: {health.reason}" for service, health in failing),
        detail={"services": {service.name: health.healthy for service, health in answers}},
        waits=all(health.waits or not service.is_essential for service, health in failing),
    )


def ask_service(service: Service) -> Health:
    if service.child is None:
        return Health(False, "it is not running")
    try:
        response = send_request(f"{service.url}/livez", timeout_s=REQUEST_S)  # its body is that of /healthz
        body = json.loads(response.body)
        return Health(body["healthy"], body["reason"], waits=response.status == 200)
    except (NoResponseError, ValueError, KeyError, TypeError):
        return NO_ANSWER
