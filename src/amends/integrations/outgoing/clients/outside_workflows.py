"""Lets some writes pass outside a workflow, with a warning, where other intercepted writes raise `OutsideWorkflow`.

These are the writes of urllib3, aiohttp and aiobotocore, and those to AWS that no contract could describe. Release
0.3.0 did not intercept them, so working programs make them outside workflows, for example to poll a queue.
"""

from __future__ import annotations

import functools
import logging
from collections.abc import Callable

from amends.tools.calling.blocks import find_owner
from amends.tools.calling.dispatch import mode
from amends.tools.errors import OutsideWorkflow, Rejected

logger = logging.getLogger(__name__)


def plan_only_in_workflow[T](name: str, plan: Callable[[], T | None]) -> T | None:
    """Return what `plan` returns, which is None for a write that is no step. Outside a workflow, return None."""
    if find_owner() is not None:
        return plan()
    try:
        is_step = plan() is not None
    except (OutsideWorkflow, Rejected):
        is_step = True
    if is_step and mode() == "enforce":
        _warn_once(name)
    return None


@functools.lru_cache(maxsize=256)
def _warn_once(name: str) -> None:
    logger.warning(
        "%s was sent outside a workflow, so it is neither recorded nor undone. If it belongs to a workflow and runs in "
        "another thread, start that thread's function with `wf.bind`.",
        name,
    )
