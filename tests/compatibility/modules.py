"""The public modules of amends, and a check of how each module imports.

Module paths are strings on purpose: they are what users type, so they must not follow a module that moves. This file
imports nothing from amends, because a deprecation warning is only issued by the first import.
"""

from __future__ import annotations

import importlib
import re
import warnings
from collections.abc import Iterable
from pathlib import Path
from typing import Any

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
    "amends.tools.described": ("contract_from",),
    "amends.producers": ALL,
    "amends.producers.testing": ("memory_runtime", "Memory", "MemoryLedger"),
    "amends.producers.callbacks": ("from_environment", "CallbackDoor"),
    "amends.producers.callback_start": ("settle_callback",),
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
    "amends.integrations.agents": ("Adapter", "Answer", "Protection", "Run", "ToolCall", "Verdict"),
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
}
"""The Python API: the names that the manual documents, and the types that their arguments and results have."""

CREATED_BY_AMENDS = (
    "amends.integrations.agents.run.Run",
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
    "amends.producers.callback_settings": ("CallbackSettings",),
    "amends.integrations.propagation.settings": ("ServiceSettings",),
    "amends.local.story.agent": (),
    "amends.local.story.gate": (),
    "amends.local.story.shipping": (),
    "amends.local.story.tools": (),
    "amends.local.story.warehouse": (),
}
"""Paths that entry points, `docker-compose.yml` and `python -m` name."""

EXPORTING: dict[str, tuple[str, ...]] = {
    "amends.compensators.redis_registry": ALL,
    "amends.kafka.consumer": ALL,
    "amends.kafka.publisher": ALL,
    "amends.kafka.settings": ALL,
    "amends.local.servers": ALL,
    "amends.processors.memory": ALL,
    "amends.processors.start": ALL,
    "amends.schemas.payload": ALL,
    "amends.tools.decorators": ALL,
}
"""Undocumented modules that had an `__all__` in a release. Their paths may be deprecated aliases."""

SEPARATE_ADAPTERS = tuple(
    f"amends.integrations.{name}" for name in ("agent_framework", "crewai", "google_adk", "llama_index", "strands")
)
"""Adapters whose frameworks are installed only in the environments of `make test-frameworks`."""


def public_names(path: str) -> list[str]:
    """Return the public names of one of the modules listed above."""
    names = {**DOCUMENTED, **DEPLOYED, **EXPORTING}[path]
    return list(getattr(importlib.import_module(path), "__all__", ()) if names is ALL else names)


def source_modules() -> list[str]:
    """Return the path of every module that has a file in this checkout."""
    files = (ROOT / "src").rglob("*.py", recurse_symlinks=True)
    found = [".".join(file.relative_to(ROOT / "src").with_suffix("").parts) for file in files]
    return sorted(path.removesuffix(".__init__") for path in found if not path.startswith(SEPARATE_ADAPTERS))


def collect_documented_modules() -> dict[str, Any]:
    """Import the documented modules and their names. Call this before anything else imports amends."""
    found = {}
    for path in (*DOCUMENTED, *DEPLOYED):
        with warnings.catch_warnings(record=True) as caught:
            warnings.simplefilter("always")
            module = importlib.import_module(path)
            for name in public_names(path):
                getattr(module, name, None)
        file = Path(module.__file__ or "").as_posix().removesuffix(".py").removesuffix("/__init__")
        found[path] = {
            # An alias has the file of another path. Type checkers and `python -m` do not follow aliases.
            "real_file": file.endswith("/" + path.replace(".", "/")),
            "warns": any(
                issubclass(each.category, DeprecationWarning) and "amends" in str(each.message) for each in caught
            ),
        }
    return found


def paths_in_manual() -> set[str]:
    """Return each dotted name in the manual with its parents, so that `amends.tools.secret` also names its module."""
    found = set()
    for page in (ROOT / "README.md", *ROOT.glob("docs/**/*.md")):
        for name in re.findall(r"\bamends(?:\.\w+)+", page.read_text("utf-8")):
            while name:
                found.add(name)
                name = name.rpartition(".")[0]
    return found


def collect_public_modules(released: Iterable[str]) -> list[str]:
    """Import every module, and return the paths that a release freezes.

    These are the modules that the manual names or that have an `__all__`, and the `released` paths that still exist.
    Releases up to 0.4.0 froze every module.
    """
    frozen = set(released)
    promised = {*frozen, *DOCUMENTED, *DEPLOYED, *paths_in_manual()}
    found = []
    # The internal modules are imported too, because the other collectors look for exceptions in them.
    for path in sorted({*source_modules(), *frozen}):
        try:
            module = importlib.import_module(path)
        except ModuleNotFoundError as missing:
            if not f"{path}.".startswith(f"{missing.name}."):
                raise
        else:
            if path in promised or hasattr(module, "__all__"):
                found.append(path)
    return found
