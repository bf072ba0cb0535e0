"""The Python names that the API reference lists, and that a release therefore freezes.

Module paths are strings on purpose: they are what users type, so they must not follow a module that moves.
"""

from __future__ import annotations

import importlib
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]

ALL = ("__all__",)
"""Stands for the names in a module's `__all__`."""

DOCUMENTED: dict[str, tuple[str, ...]] = {
    "amends.tools": ALL,
    "amends.tools.errors": (
        *("AmendsError", "Fault", "CallEffect", "LedgerUnavailable", "LedgerUncertain", "WorkflowTurned", "EpochEnded"),
        *("AlreadyRunning", "OutcomeUnknown", "NotApproved", "Rejected", "AlreadyDone", "NotConfirmed"),
        *("OutsideWorkflow", "ContractError", "NoHandler", "ArgumentsDoNotFit", "CannotResend", "GateRejected"),
    ),
    "amends.producers": ALL,
    "amends.producers.callbacks": ("from_environment", "settle_callback", "CallbackDoor"),
    "amends.schemas.contract": (
        *("Contract", "Effect", "Idempotency", "Around", "CallTerms", "UndoTerms", "ProbeTerms", "VerifyTerms"),
    ),
    "amends.schemas.policy": ("Policy", "FailedBy", "PastPivot"),
    "amends.schemas.facts": ("WorkflowEvent", "WorkflowStatus", "StepEvent", "StepStatus", "Party", "Failure"),
    "amends.schemas.commands": ("Phase", "ToldStep"),
    "amends.kafka": ALL,
    "amends.processors.faust_app": ("app",),
    "amends.integrations": ALL,
    "amends.integrations.langchain": ALL,
    "amends.integrations.tool_loop": ALL,
    "amends.integrations.gate": ALL,
    "amends.integrations.asgi": ALL,
    "amends.integrations.web": ALL,
    "amends.integrations.wsgi": ALL,
    "amends.integrations.celery": ALL,
    "amends.integrations.temporal": ALL,
    "amends.integrations.restate": ALL,
    "amends.integrations.dbos": ALL,
    "amends.integrations.durable": ("Options", "Watcher"),
    "amends.testing": ALL,
    "amends": ALL,
}
"""The Python API: the names that the manual documents, and the types that their arguments and results have."""

RECEIVED: dict[str, tuple[str, ...]] = {
    "amends.tools.runner:RunningStep": (
        *("workflow_id", "step_id", "attempt", "key", "tool_name", "generation", "forced", "overruled"),
        *("follows_own_write", "is_unsettled", "is_whole_rollback", "reported_done", "undone_first", "accepted"),
        *("callback_token", "callback_url"),
    ),
    "amends.integrations.agents:Run": (
        *("workflow_id", "note", "outcome", "report", "notice", "notice_items", "interrupted", "failed"),
        *("not_repeated", "undone_before", "discarded_pause", "paused", "kept_open", "approvals", "reject"),
        *("decline", "decline_async"),
    ),
    "amends.integrations.agents:Protection": ("accept", "roll_back"),
}
"""Classes that users never import, but whose instances they are given. Only these members are public."""

CREATED_BY_AMENDS = (
    "amends.integrations.tool_loop.task.Task",
    "amends.integrations.tool_loop.tools.ProtectedTools",
)
"""Public classes whose constructors are internal, because users get their instances from a function."""

DEPLOYED: dict[str, tuple[str, ...]] = {
    "amends.console.main": ("main",),
    "amends.compensators.command": ("app",),
    "amends.processors.command": ("app",),
    "amends.local.demo": ("app",),
    "amends.local.up": ("app",),
    "amends.compensators.settings": ("CompensatorSettings",),
    "amends.processors.settings": ("ProcessorSettings",),
    "amends.producers.settings": ("ProducerSettings",),
    "amends.integrations.propagation.settings": ("ServiceSettings",),
    "amends.local.story.agent": (),
    "amends.local.story.gate": (),
    "amends.local.story.shipping": (),
    "amends.local.story.tools": (),
    "amends.local.story.warehouse": (),
}
"""Paths that entry points, `docker-compose.yml` and `python -m` name."""

SEPARATE_ADAPTERS = tuple(
    f"amends.integrations.{name}" for name in ("agent_framework", "crewai", "google_adk", "llama_index", "strands")
)
"""Adapters whose frameworks are installed only in the environments of `make test-frameworks`."""


def public_names(path: str) -> list[str]:
    """Return the public names of one of the modules listed above."""
    names = {**DOCUMENTED, **DEPLOYED}[path]
    return list(importlib.import_module(path).__all__ if names is ALL else names)


def source_modules() -> list[str]:
    """Return the path of every module that has a file in this checkout."""
    files = (ROOT / "src").rglob("*.py", recurse_symlinks=True)
    found = [".".join(file.relative_to(ROOT / "src").with_suffix("").parts) for file in files]
    return sorted(path.removesuffix(".__init__") for path in found if not path.startswith(SEPARATE_ADAPTERS))
