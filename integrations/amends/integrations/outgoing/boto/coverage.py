"""Find the interceptions that apply to AWS. One contract for AWS makes every other write to AWS unclassified."""

from __future__ import annotations

import fnmatch
import functools
import logging

from amends.integrations._unclassified import Unclassified
from amends.integrations.outgoing.registry import Rules, active
from amends.tools.calling.blocks import find_owner
from amends.tools.calling.dispatch import mode
from amends.tools.contracts.catalog import Catalog

logger = logging.getLogger(__name__)


def find_interceptions(service: str) -> list[Rules]:
    """Return the interceptions whose contracts name a service, newest first."""
    return [each for each in active() if _names_service(each.catalog, service)]


def find_unclassified_policy() -> Unclassified | None:
    """Return the option `unclassified` of the newest interception that has a contract for AWS, if there is one."""
    return next((each.unclassified for each in active() if _list_services(each.catalog)), None)


def find_policy_for_write(name: str) -> Unclassified | None:
    """Return the policy for a write that no contract could describe, or None if the write passes.

    Outside a workflow it passes, because a process also polls queues and ships logs, often in threads of a library.
    """
    policy = find_unclassified_policy()
    if policy is None or find_owner() is not None:
        return policy
    if policy is not Unclassified.ALLOW and mode() == "enforce":
        _warn_once(name)
    return None


@functools.lru_cache(maxsize=256)
def _warn_once(name: str) -> None:
    logger.warning(
        "%s writes to AWS outside a workflow, so it is neither recorded nor undone. If it belongs to a workflow and "
        "runs in another thread, start that thread's function with `wf.bind`.",
        name,
    )


@functools.lru_cache(maxsize=1024)
def _names_service(catalog: Catalog, service: str) -> bool:
    return any(fnmatch.fnmatchcase(service, each) for each in _list_services(catalog))


@functools.lru_cache(maxsize=64)
def _list_services(catalog: Catalog) -> frozenset[str]:
    return frozenset(name.split(".")[1] for name in catalog.locations if name.startswith("aws."))
