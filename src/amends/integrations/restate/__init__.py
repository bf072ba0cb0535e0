"""Records the `ctx.run` actions of Restate handlers, and undoes them unless the invocation succeeds.

docs/guide/durable-engines.md has the usage and the limits. These are the details that it leaves out:

- An action's name selects its contract. `protect` adds one entry to each journal, which is why it needs a new
  deployment. It rejects handlers with `explicit_recovery`.
- The watcher reads the admin API. To keep one running while the service is down or scaled to zero, start `protect([],
  name=..., admin_url=...)` in another process.
- An invocation that runs out of attempts with `on_max_attempts="kill"` is rolled back. Restate has no overall timeout:
  its inactivity and abort timeouts only end an attempt.
- A protected callee is a child. It is shared if it has an idempotency key or a workflow key, or if another invocation
  attaches to it. The watcher finds its callers in the journals, which have no trace of an ingress client.
- An invocation that is restarted from the beginning has new keys, and first waits for the original's undos. After a
  restart from a later journal entry, its next action or call, or its end, raises `TerminalError`, unless amends still
  knows that the original succeeded.
- After a rollback by an operator, the next action raises `TerminalError`. So does the end of an invocation that was
  paused or suspended.
- If Restate forgets an invocation before the watcher has seen its outcome, the effects stay, and an `agent_silent`
  incident opens.
- A workflow key or an idempotency key always gives the same invocation id. If you reuse one after Restate has forgotten
  it, its actions are refused until the processor has evicted the earlier workflow too, after an hour by default.
- If an ingress client could share a keyed call, an operator decides on its rollback, unless the handler has
  `ingress_private=True`.
- A paused invocation stays open.
"""

from __future__ import annotations

import logging
from collections.abc import Iterable, Mapping
from datetime import timedelta
from typing import Unpack

from amends.integrations._extras import needs_extra
from amends.integrations.agents import NotProtected
from amends.integrations.durable import Activities, Options, Watcher
from amends.integrations.durable.naming import build_prefix
from amends.tools.definition.durations import Duration

with needs_extra("restate"):
    from restate import Service, VirtualObject, Workflow

    from amends.integrations.restate._admin import Admin
    from amends.integrations.restate._invocation import Interceptor, find_problem

__all__ = ["protect"]

logger = logging.getLogger(__name__)


def protect(
    services: Iterable[Service | VirtualObject | Workflow],
    *,
    name: str,
    admin_url: str,
    admin_headers: Mapping[str, str] | None = None,
    interval: Duration = "1s",
    **options: Unpack[Options],
) -> Watcher:
    """Make each invocation of the services' handlers an amends workflow. The services are changed in place.

    This adds an entry to each invocation's journal, so register the result as a new deployment.

    Args:
        services: The services to protect. A process that only runs the watcher passes none.
        name: A name that is the same in all processes of an application, and differs for each Restate cluster.
        admin_url: The URL of Restate's admin API.
        admin_headers: Headers for the admin API, such as `Authorization`.
        interval: How often the watcher asks about an active invocation.
        options: See `amends.integrations.durable.Options`.

    Returns:
        The watcher, which has not started. Without a running watcher, no workflow succeeds or is rolled back.

    Raises:
        NotProtected: A handler is not replayed from its journal, so its actions cannot be told apart.
    """
    chosen = list(services) if isinstance(services, Iterable) else [services]
    for service in chosen:
        _check(service)
    prefix = build_prefix("restate", name)
    admin = Admin(admin_url, admin_headers)
    runtime = options.get("runtime")
    interceptor = Interceptor(prefix, Activities(options), admin, runtime)
    watcher = Watcher(
        prefix,
        admin.find_execution,
        interval=interval,
        lease=options.get("lease"),
        runtime=runtime,
        find_callers=admin.find_callers,
    )
    for service in dict.fromkeys(chosen):
        # The service's own list covers the handlers that are registered later.
        service.context_managers = [interceptor, *(service.context_managers or ())]
        for handler in service.handlers.values():
            handler.context_managers = [interceptor, *(handler.context_managers or ())]
    return watcher


def _check(service: object) -> None:
    if not isinstance(service, Service | VirtualObject | Workflow):
        raise TypeError(f"protect() takes Restate services, virtual objects and workflows, not {service!r}")
    if any(isinstance(manager, Interceptor) for manager in service.context_managers or ()):
        raise ValueError(f"the service {service.name} is already protected")
    for handler in service.handlers.values():
        if (problem := find_problem(handler)) is not None:
            raise NotProtected(problem)
        if timedelta(0) in (service.journal_retention, handler.journal_retention):
            logger.warning(
                "%s/%s has no journal retention, so Restate may forget an outcome before amends reads it",
                service.name,
                handler.name,
            )
