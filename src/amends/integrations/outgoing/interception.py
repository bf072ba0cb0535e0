"""`intercept`: turns interception on for the process, and patches the libraries while any interception is on."""

from __future__ import annotations

import importlib
import importlib.util
import logging
import os
import threading
from collections.abc import Callable, Iterable, Mapping, Sequence
from typing import Literal, Self

from amends.integrations._unclassified import Unclassified
from amends.integrations.outgoing.clients.unsupported import warn_of_loaded_clients
from amends.integrations.outgoing.registry import Propagator, Rules, set_active
from amends.integrations.outgoing.routing import Router
from amends.schemas.contract import POSTGRES_TRANSACTION
from amends.tools.contracts.catalog import Catalog
from amends.tools.contracts.sources import ContractSource
from amends.tools.errors import ContractError

logger = logging.getLogger(__name__)

_INSTALLERS = {  # by library: the module whose `install` patches it, and its arguments
    "httpx": (".clients.httpx_client", "httpx"),
    "httpx2": (".clients.httpx_client", "httpx2"),
    "requests": (".clients.requests_client",),
    "urllib": (".clients.urllib_client",),
    "urllib3": (".clients.urllib3_client",),
    "aiohttp": (".clients.aiohttp_client",),
    "botocore": (".boto",),
    "aiobotocore": (".boto.async_clients",),
    "http": (".clients.unsupported",),
}
_DRIVERS = {  # patched only for the contracts "postgres"
    "psycopg": ("..postgres.drivers.psycopg3",),
    "psycopg2": ("..postgres.drivers.psycopg_2",),
    "asyncpg": ("..postgres.drivers.async_pg",),
}
_STORES = {"langgraph": ("..postgres.drivers.langgraph_store",)}  # patched with the drivers
_OFTEN_UNUSED = ("urllib3", "aiohttp", "aiobotocore", "langgraph")
"""Other packages bring these along, so a release that cannot be patched must not stop the program."""

_lock = threading.RLock()
_interceptions: list[Interception] = []  # oldest first
_uninstallers: dict[str, Callable[[], None]] = {}


def _after_fork_in_child() -> None:
    global _lock
    _lock = threading.RLock()


os.register_at_fork(after_in_child=_after_fork_in_child)


class Interception:
    """An interception that is on, as `intercept` returns it. As a context manager, it lasts until the block ends."""

    def __init__(self, rules: Rules, arguments: object) -> None:
        self._rules = rules
        self._arguments = arguments
        self._holders = 0  # the calls of `intercept` that returned it and whose block has not ended

    def remove(self) -> None:
        """Turn this interception off. A request that is already being recorded is recorded to its end."""
        with _lock:
            if self in _interceptions:
                _interceptions.remove(self)
                _apply()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        with _lock:
            self._holders -= 1
            if self._holders <= 0:
                self.remove()


def intercept(
    contracts: Iterable[ContractSource] | ContractSource = (),
    *,
    hosts: Mapping[str, str | Sequence[str]] | None = None,
    unclassified: Literal["record", "block", "allow"] = "record",
    propagate_to: Iterable[str] = (),
    secrets: Sequence[str] | None = None,
) -> Interception:
    """Record the writes that this process sends with HTTP clients and AWS SDKs as steps of their workflows.

    The clients are httpx, requests, urllib, urllib3, aiohttp, boto3 and aiobotocore. amends warns of some others.
    With the contracts "postgres", it also records the transactions of psycopg, psycopg2 and asyncpg.

    It applies to all threads, and to clients that already exist. A second call with equal arguments returns the same
    interception. If several are on, the newest that has a contract for a request records it.

    Args:
        contracts: Names of ready-made sets, modules, files, mappings or results of `contract`. Only the hosts in their
            `request` options are intercepted.
        hosts: Further base URLs for a contract's host, such as `{"api.github.com": "https://git.example/api/v3"}`.
        unclassified: What happens to a write to an intercepted host that matches no contract. `record` leaves it to an
            operator in a rollback, `block` raises `Rejected`, and `allow` sends it unrecorded. If any contract is for
            AWS, this also applies to every other AWS write in a workflow.
        propagate_to: The services that receive the workflow's reference, such as `["http://billing:8000"]`.
        secrets: The secrets that sign the reference. Defaults to `AMENDS_SERVICES__SECRETS`.

    Raises:
        ContractError: A contract or host is invalid, two URL patterns are ambiguous, or there is nothing to intercept.
        ValueError: `unclassified` has another value.
    """
    policy = Unclassified.parse(unclassified)
    catalog = Catalog(contracts)
    services = [propagate_to] if isinstance(propagate_to, str) else list(propagate_to)
    router = Router(catalog.routes, hosts or {})
    has_postgres = POSTGRES_TRANSACTION in catalog.locations
    has_aws = any(name.startswith("aws.") for name in catalog.locations)
    if not (catalog.routes or services or has_aws or has_postgres):
        raise ContractError(
            "intercept() has nothing to intercept: no contract has a `request` option or describes an AWS operation, "
            'and `propagate_to` is empty. Name a ready-made set, as in contracts=["stripe"], or add `request`.'
        )
    if has_postgres and not any(map(importlib.util.find_spec, _DRIVERS)):
        raise ContractError(f'intercept(contracts=["postgres"]) needs one of these drivers: {", ".join(_DRIVERS)}.')
    rules = Rules(catalog, router, policy, _build_propagator(services, secrets))
    arguments = catalog.sources, dict(hosts or {}), unclassified, services, secrets
    with _lock:
        found = next((each for each in _interceptions if each._arguments == arguments), None)
        if found is None:
            _install(_INSTALLERS | _DRIVERS | _STORES if has_postgres else _INSTALLERS)
            found = Interception(rules, arguments)
            _interceptions.append(found)
            _apply()
            warn_of_loaded_clients()
        found._holders += 1
        return found


def _build_propagator(services: list[str], secrets: Sequence[str] | None) -> Propagator | None:
    if not services:
        return None
    from amends.integrations.propagation import sending

    return sending.Propagator(services, secrets)


def _install(installers: Mapping[str, tuple[str, ...]]) -> None:
    for library, (module, *arguments) in installers.items():
        if library not in _uninstallers and importlib.util.find_spec(library) is not None:
            try:
                _uninstallers[library] = importlib.import_module(module, __package__).install(*arguments)
            except Exception as error:
                if library not in _OFTEN_UNUSED:
                    raise
                logger.warning(
                    "amends cannot intercept the installed release of %s (%s: %s). Requests that it sends are neither "
                    "recorded nor undone; upgrade it, or send them from a declared tool.",
                    *(library, type(error).__name__, error),
                )


def _apply() -> None:
    set_active(tuple(each._rules for each in reversed(_interceptions)))
    while _uninstallers and not _interceptions:
        _uninstallers.popitem()[1]()
