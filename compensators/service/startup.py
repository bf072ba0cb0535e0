"""Load and check what a compensator needs at startup: handlers, lanes, the idempotency registry and processes.

A configuration problem is reported here, with its fix, rather than at the first undo.
"""

from __future__ import annotations

import contextlib
import importlib.util
import logging
import os
from collections.abc import AsyncIterator, Callable
from pathlib import Path

from amends.common.errors import SettingsWrong
from amends.common.extras import install_command
from amends.compensators.core.handler_inventory import find_sync_handlers
from amends.compensators.core.idempotency_registry import NoRegistry, Registry
from amends.compensators.declarative.allowed_requests import SETTING as ALLOWED_SETTING
from amends.compensators.declarative.allowed_requests import AllowedRequests
from amends.compensators.execution.decryption import SETTING
from amends.compensators.execution.process_pool import ModulesBroken, ProcessPool
from amends.compensators.execution.transport import build_auth_headers, build_tls_context
from amends.compensators.redis.client import close_client, create_redis_client
from amends.compensators.redis.config import parse_redis_address
from amends.compensators.redis.registry import TTL_MS, RedisRegistry
from amends.compensators.settings import CompensatorSettings
from amends.kafka.settings import KafkaSettings
from amends.schemas.contract import MCP, lane_of
from amends.schemas.payload.encrypted import encrypted_parameters
from amends.tools.contracts.ready_made import PACKAGE, find_ready_made, ready_made_among
from amends.tools.contracts.sources import is_file
from amends.tools.definition.handlers import qualified_name
from amends.tools.definition.tool import Tool
from amends.tools.errors import NoHandler
from amends.tools.lanes import describe_missing_lane, find_needed_lane
from amends.tools.overrides.contract_file import read_contract_file
from amends.tools.registry import HandlerRegistry

log = logging.getLogger(__name__)

_DJANGO_NOT_SET_UP = ("django.core.exceptions.AppRegistryNotReady", "django.core.exceptions.ImproperlyConfigured")


def loaded_tools(settings: CompensatorSettings) -> HandlerRegistry:
    """Load the modules and contract files. Raises ContractError, ModulesBroken, or whatever a module raises."""
    tools = HandlerRegistry()
    for module in settings.modules:
        if is_file(module):
            continue
        if module.startswith("."):
            raise ModulesBroken(_not_imported(module, "it begins with a dot"))
        try:
            if find_ready_made(module) is None:
                importlib.import_module(module)
        except ImportError as error:
            raise ModulesBroken(_not_imported(module, str(error))) from error
        except Exception as error:
            if qualified_name(type(error)) not in _DJANGO_NOT_SET_UP:
                raise
            raise ModulesBroken(
                f"the module {module} cannot be imported: {error}\nA module that calls django.setup() must come before "
                f"those that use models, as in: amends compensator mysite.wsgi {module}"
            ) from error
    tools.load(settings.modules)
    return tools


def load_allowed_requests(settings: CompensatorSettings) -> AllowedRequests | None:
    """Return the requests to which the compensator is restricted, or None if it is not. Raises ContractError."""
    if not settings.allowed_requests:
        return None
    sets = ready_made_among((*settings.modules, *settings.allowed_requests))
    files: list[tuple[str, object]] = [(each.source, each.contents) for each in sets]
    for path in settings.allowed_requests:
        if find_ready_made(path) is None:
            files.append((path, read_contract_file(Path(path), setting=ALLOWED_SETTING).value))
    return AllowedRequests(files)


def _not_imported(module: str, why: str) -> str:
    return (
        f"the module {module} cannot be imported: {why}. A MODULE is a dotted name, such as shop.payments, that Python "
        f"can find in {os.getcwd()} or on PYTHONPATH"
    )


def lanes_to_serve(kafka: KafkaSettings, settings: CompensatorSettings, tools: HandlerRegistry) -> tuple[str, ...]:
    """Return the lanes to serve. Raises SettingsWrong if a lane does not exist, has no undos or needs a missing key."""
    lanes = settings.lanes or _default_lanes(kafka, settings, tools)
    modules = ", ".join(settings.modules) or "none"
    if not lanes:
        raise SettingsWrong(
            f"no loaded tool has an undo (modules: {modules}): name the modules that declare them, "
            "as arguments or in AMENDS_COMPENSATOR__MODULES. For HTTP or MCP undos, name their lane with --lane"
        )
    for lane in lanes:
        if lane not in kafka.lanes:
            raise SettingsWrong(describe_missing_lane(lane, _list_tools_on(lane, tools), kafka.lanes, lanes))
        if lane not in tools.lanes and not settings.connections:  # an HTTP or MCP undo can arrive on any lane
            raise SettingsWrong(
                f"no loaded tool is undone on the lane {lane!r} (modules: {modules}; their lanes: "
                f"{', '.join(tools.lanes) or 'none'}): name the modules that declare its tools, or the connections of "
                "its requests (AMENDS_COMPENSATOR__CONNECTIONS__…)"
            )
    for tool in (tool for tool in tools if _is_of_resource(tool) and lane_of(tool.contract) in lanes):
        if (name := tool.name.partition(".")[0]) not in settings.connections:
            variable = f"AMENDS_COMPENSATOR__CONNECTIONS__{name.upper()}__"
            raise SettingsWrong(f"the undo of {tool.name} needs a connection: set {variable}URL and {variable}TOKEN")
    needing = [tool.name for tool in tools if encrypted_parameters(tool.contract) and lane_of(tool.contract) in lanes]
    if needing and settings.decryption_keys is None:
        raise SettingsWrong(
            f"the undo of {', '.join(needing)} reads a secret, but no decryption key is configured: set {SETTING}"
        )
    for lane in sorted(set(tools.lanes) - set(lanes)) if settings.lanes else ():
        names = _list_tools_on(lane, tools)
        if lane in kafka.lanes:
            log.info("another compensator must serve the lane %r, for %s", lane, ", ".join(names))
        else:
            log.warning("%s", describe_missing_lane(lane, names, kafka.lanes))
    return lanes


def _is_of_resource(tool: Tool) -> bool:
    return tool.undo is not None and getattr(tool.undo.shape.function, "__module__", "") == f"{PACKAGE}.rest.handlers"


def _list_tools_on(lane: str, tools: HandlerRegistry) -> list[str]:
    return [tool.name for tool in tools if find_needed_lane(tool.contract) == lane]


def _default_lanes(kafka: KafkaSettings, settings: CompensatorSettings, tools: HandlerRegistry) -> tuple[str, ...]:
    """Return the tools' lanes, without those that cannot be served and are used only by tools found indirectly.

    A module may import a library of tools of which this installation uses only some.
    """
    needed = {lane_of(tool.contract) for tool in tools if not tools.is_indirect(tool)}
    secret = {lane_of(tool.contract) for tool in tools if encrypted_parameters(tool.contract)}
    usable = set(kafka.lanes) - (secret if settings.decryption_keys is None else set())
    lanes = tuple(lane for lane in tools.lanes if lane in needed or lane in usable) or tools.lanes
    connected = {lane for lane, connection in tools.request_lanes.items() if connection in settings.connections}
    lanes += tuple(sorted((connected & usable) - set(lanes)))
    for lane in sorted({*tools.lanes, *connected} - set(lanes)):
        why = f"it needs {SETTING}" if lane in kafka.lanes else "it is not in AMENDS_KAFKA__LANES"
        log.warning("the lane %r of an imported tool is not served, because %s", lane, why)
    return lanes


@contextlib.asynccontextmanager
async def opened_registry(
    settings: CompensatorSettings, on_unreachable: Callable[[], None], retention_ms: int = TTL_MS
) -> AsyncIterator[Registry]:
    """Open the idempotency registry. Raises SettingsWrong or RegistryUnusable; if it is unreachable, only warns.

    Args:
        retention_ms: The ledger's retention. No entry outlasts it, because an entry can quote a service's response.
    """
    address = parse_redis_address(settings)
    if address is None:
        yield NoRegistry()
        return
    client = create_redis_client(address)
    registry = RedisRegistry(
        client,
        prefix=settings.registry_prefix,
        ttl_ms=min(TTL_MS, retention_ms),
        on_unreachable=on_unreachable,
    )
    try:
        for warning in await registry.check(reads_settings=settings.redis_check == "read"):
            log.warning("%s", warning)
        yield registry
    finally:
        await registry.close()
        await close_client(client)


@contextlib.asynccontextmanager
async def started_processes(settings: CompensatorSettings, tools: HandlerRegistry) -> AsyncIterator[ProcessPool | None]:
    """Start the pool if a synchronous handler or a connection needs it. Raises SettingsWrong, ModulesBroken."""
    plain = find_sync_handlers(tools)
    if not plain and not settings.connections:
        yield None
        return
    if not settings.processes and settings.connections:
        raise SettingsWrong("HTTP and MCP handlers need a process: set AMENDS_COMPENSATOR__PROCESSES to 1 or more")
    if not settings.processes:
        raise SettingsWrong(
            f"{next(iter(plain.values()))} is a synchronous function and needs a process: set "
            "AMENDS_COMPENSATOR__PROCESSES to 1 or more, or make it a coroutine"
        )
    pool = ProcessPool((*settings.modules, *_checked_connections(settings)), settings.processes, plain)
    await pool.start()
    try:
        yield pool
    finally:
        await pool.close()


def _checked_connections(settings: CompensatorSettings) -> tuple[str, ...]:
    """Check the connections, and return the modules that pool processes must preload for them.

    Importing those modules takes seconds, which is too long to spend during a lease.

    Raises:
        SettingsWrong: A connection is unusable.
    """
    for name, connection in settings.connections.items():
        try:
            build_auth_headers(connection)
            build_tls_context(connection)
        except NoHandler as error:
            raise SettingsWrong(f"the connection {name}: {error.message}") from None
    if all(connection.kind != MCP for connection in settings.connections.values()):
        return ()
    if importlib.util.find_spec("mcp") is None:
        raise SettingsWrong(f"a connection of kind mcp needs an extra: {install_command('mcp')}")
    return ("amends.compensators.execution.mcp_transport",)
