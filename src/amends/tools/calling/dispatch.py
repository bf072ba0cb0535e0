"""Choose the runner for a tool call.

A producer sets `active_runner` inside a workflow's `with` block. Without an active runner, a tool with side effects
raises `OutsideWorkflow`, unless `set_outside` or `set_testing` allows the call or `AMENDS_MODE` is off or observe.
Context variables follow `await`, tasks and `asyncio.to_thread`, but not threads that the user starts. `blocks.py`
handles generators.

`Tool` depends on this module, so the protocols here describe tools and runners without importing them.
"""

from __future__ import annotations

import functools
import logging
import os
from collections.abc import Iterable
from typing import Protocol
from uuid import uuid4

from amends.schemas.contract import Effect
from amends.schemas.inputs.settings_file import file_setting
from amends.schemas.inputs.text_files import UnreadableFileError
from amends.tools.calling.blocks import AnyRunner, Block, find_owner, open_generators
from amends.tools.calling.blocks import active_runner as active_runner
from amends.tools.errors import ContractError, OutsideWorkflow

logger = logging.getLogger(__name__)

MODES = ("off", "observe", "enforce")


class NamedTool(Protocol):
    """The parts of a `Tool` that determine its runner."""

    @property
    def name(self) -> str: ...
    @property
    def effect(self) -> Effect: ...


class EffectOverrides(Protocol):
    """Gives a tool's effect class after contract overrides."""

    def effect_of(self, tool: NamedTool) -> Effect: ...


class KeepsSecrets:
    """Mixin for a runner whose workflow removes `secrets` from the error messages that it records."""

    secrets: set[str]


class KnowsSources:
    """Mixin for a runner whose process may override the effect class that a tool declares."""

    sources: EffectOverrides


_outside_runner: AnyRunner | None = None
_testing = False


def set_testing(enabled: bool = True) -> None:
    """Call all tools in this process directly, so that nothing is recorded or undone. For your own unit tests."""
    global _testing
    _testing = enabled


def is_testing() -> bool:
    """Return whether `set_testing` is in effect."""
    return _testing


def set_outside_runner(runner: AnyRunner | None) -> None:
    """Set the runner for calls outside a workflow. With None, such calls are rejected."""
    global _outside_runner
    _outside_runner = runner


def secrets_here() -> set[str]:
    """Return the current workflow's mutable set of secrets, which are redacted from any error that it records."""
    owner = find_owner()
    if isinstance(owner, tuple):
        return _SharedSecrets([block.runner.secrets for block in owner if isinstance(block.runner, KeepsSecrets)])
    return owner.secrets if isinstance(owner, KeepsSecrets) else set()


class _SharedSecrets(set[str]):
    """The secrets of all the workflows that the caller may be in."""

    def __init__(self, parts: list[set[str]]) -> None:
        super().__init__(set[str]().union(*parts))
        self._parts = parts

    def update(self, *secrets: Iterable[str]) -> None:
        super().update(*secrets)
        for part in self._parts:
            part.update(self)


def fresh_key() -> str:
    """Return a unique idempotency key for an unrecorded call, so that a service never treats it as a repeat."""
    return f"amends-bare-{uuid4()}"


def mode() -> str:
    """Return the agent's mode, from the environment or else the settings file: off, observe or enforce (the default).

    Raises:
        ContractError: The setting has any other value, or the settings file is unreadable.
    """
    value = os.environ.get("AMENDS_PRODUCER__MODE", "").strip() or os.environ.get("AMENDS_MODE", "").strip()
    try:
        value = value or str(file_setting("producer", "mode") or file_setting("mode") or "enforce").strip()
    except UnreadableFileError as error:
        raise ContractError(f"Cannot read the settings file: {error}.") from None
    if value.lower() not in MODES:
        raise ContractError(f"AMENDS_MODE={value!r} must be one of {', '.join(MODES)}.")
    return value.lower()


def runner_for(tool: NamedTool) -> AnyRunner | None:
    """Return the runner for a call of `tool` in this context, or None to call it without recording.

    Raises:
        OutsideWorkflow: The tool has side effects and there is no runner. That is also logged.
    """
    owner = find_owner()
    runner = owner[-1].runner if isinstance(owner, tuple) else owner
    effect = runner.sources.effect_of(tool) if isinstance(runner, KnowsSources) else tool.effect
    if _testing or effect is Effect.NONE:
        return None
    if isinstance(owner, tuple):
        return _unrecorded(tool.name, owner)
    if runner is not None:
        return runner
    if mode() != "enforce":
        return None
    if _outside_runner is not None:
        return _outside_runner
    _warn_of_refusal(tool.name)
    raise outside_workflow(f"{tool.name} was called outside a workflow, where nothing would undo it; it was not run.")


@functools.lru_cache(maxsize=256)
def _warn_of_refusal(name: str) -> None:
    """Warn once for each tool, because a future keeps the error to itself unless its result is read."""
    logger.warning(
        "%s was called outside a workflow and was not run. If a workflow started this thread, it can succeed without "
        "the call. Pass the thread's function through `wf.bind`, and read the result of its future.",
        name,
    )


def current_runner(name: str, *, of_workflow: bool = False) -> AnyRunner | None:
    """Return the runner of the block that the caller is in, for the step or new workflow `name`.

    Raises:
        OutsideWorkflow: The block is ambiguous.
    """
    owner = find_owner(of_workflow=of_workflow)
    return _unrecorded(name, owner) if isinstance(owner, tuple) else owner


def outside_workflow(message: str) -> OutsideWorkflow:
    """Return the error for a call outside a workflow. If a generator may be the cause, the error says so."""
    names = open_generators()
    if not names:
        return OutsideWorkflow(message)
    error = OutsideWorkflow(
        f"{message} A generator ({', '.join(names)}) has a workflow open, but that does not reach code that runs "
        "outside the generator in another context, such as the endpoint of a FastAPI `def` dependency with `yield`."
    )
    error.what_to_do = (
        "If the call belongs to that workflow, make the dependency `async def`, or yield the workflow and call "
        "`wf.bind(function)`. For a generator's own tasks and threads, decorate it with `@workflow.run(...)`. "
        f"Otherwise: {OutsideWorkflow.what_to_do}"
    )
    return error


def _unrecorded(name: str, candidates: tuple[Block, ...]) -> AnyRunner:
    """Return the runner for a call whose workflow is ambiguous. Only observe and off mode have one."""
    runners = [block.unrecorded for block in candidates if block.unrecorded is not None]
    if len(runners) == len(candidates):
        return runners[-1]
    names = ", ".join(sorted({block.generator for block in candidates if block.generator}))
    error = OutsideWorkflow(
        f"{name} was not run, because its workflow is ambiguous: it could belong to any of {len(candidates)} "
        f"workflows, since a generator ({names}) keeps its `with workflow(...)` block open across `yield`."
    )
    error.what_to_do = (
        "Decorate the generator with `@workflow.run(...)` instead, or name the workflow with `wf.bind(function)`. "
        "For a new workflow, pass `parent=` or `detached=True`."
    )
    raise error
