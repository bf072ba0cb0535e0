"""The path that `amends.integrations.agents` and its modules had in release 0.3.0."""

import sys
from importlib import import_module

from amends.integrations import agents

_MODULES = (
    *("adapter", "calls", "delegation", "ending", "errors", "identity", "invocation", "journal", "options"),
    *("protection", "recovery", "run", "streams", "toolbox"),
)

sys.modules.update({f"{__name__}.{name}": import_module(f"{agents.__name__}.{name}") for name in _MODULES})
sys.modules[__name__] = agents  # the import system returns what it finds here
