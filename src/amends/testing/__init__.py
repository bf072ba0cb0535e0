"""Test agents and their undos in one process, with no servers. See docs/guide/testing.md."""

from __future__ import annotations

import importlib
from typing import TYPE_CHECKING, Any

if TYPE_CHECKING:
    from amends.testing._faults import AgentKilled
    from amends.testing._rehearsal import rehearse, rehearse_async
    from amends.testing._resources import check_resource
    from amends.testing._sandbox import Sandbox

__all__ = ["AgentKilled", "Sandbox", "check_resource", "rehearse", "rehearse_async"]

# Imported on first use, because every pytest run imports this package for its plugin.
_MODULES = {
    "AgentKilled": "_faults",
    "Sandbox": "_sandbox",
    "check_resource": "_resources",
    "rehearse": "_rehearsal",
    "rehearse_async": "_rehearsal",
}


def __getattr__(name: str) -> Any:
    if name not in _MODULES:
        raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
    return getattr(importlib.import_module(f"{__name__}.{_MODULES[name]}"), name)
