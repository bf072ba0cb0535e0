"""Find the interceptions that apply to AWS. One contract for AWS makes every other write to AWS unclassified."""

from __future__ import annotations

import fnmatch
import functools

from amends.integrations._unclassified import Unclassified
from amends.integrations.outgoing.registry import Rules, active
from amends.tools.contracts.catalog import Catalog


def find_interceptions(service: str) -> list[Rules]:
    """Return the interceptions whose contracts name a service, newest first."""
    return [each for each in active() if _names_service(each.catalog, service)]


def find_unclassified_policy() -> Unclassified | None:
    """Return the option `unclassified` of the newest interception that has a contract for AWS, if there is one."""
    return next((each.unclassified for each in active() if _list_services(each.catalog)), None)


@functools.lru_cache(maxsize=1024)
def _names_service(catalog: Catalog, service: str) -> bool:
    return any(fnmatch.fnmatchcase(service, each) for each in _list_services(catalog))


@functools.lru_cache(maxsize=64)
def _list_services(catalog: Catalog) -> frozenset[str]:
    return frozenset(name.split(".")[1] for name in catalog.locations if name.startswith("aws."))
