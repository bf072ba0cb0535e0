"""Lets a job record a choice, such as a model's, so that its retry makes the same one."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Iterator
from contextlib import contextmanager
from typing import Any, cast

from amends.producers.deduplication.kept_choices import choosing
from amends.producers.execution import clock
from amends.producers.execution.scope import Scope
from amends.producers.execution.tool_runner import ScopeRunner
from amends.producers.flows.intent import heartbeat
from amends.producers.model.job_results import encode_choice
from amends.schemas._record import replace
from amends.schemas.attributes.jobs import CHOICE, CHOSEN
from amends.tools.arguments.credentials import CredentialText
from amends.tools.calling.dispatch import current_runner
from amends.tools.definition.signature import Shape, inspect_callable
from amends.tools.errors import ContractError

NAME_CHARACTERS_MAX = 200


def once[**P, R](name: str, choose: Callable[P, R], /, *arguments: P.args, **keywords: P.kwargs) -> R:
    """Return what `choose(*arguments, **keywords)` returns, or what it returned in an earlier try of the job.

    A choice is kept once the job has acted on it, by a call inside or after `choose` that was not refused. Until then,
    a retry chooses again, and so does a job that was undone. Outside a job with `retry_within`, this only calls
    `choose`.

    The ledger holds the result in plain text, and operators see it. The arguments are not recorded.

    Args:
        name: Identifies the choice within the job. In a loop, put the item into it.

    Raises:
        ValueError: This try has already used the name, or the name is not one line of at most 200 characters.
        TypeError: The result has more than 64 KiB, holds a known secret, or is neither plain data nor of the type with
            which `choose` is annotated.
    """
    scope = _find_job(name)
    if scope is None:
        return choose(*arguments, **keywords)
    if kept := scope.events.recall_choice(name):
        return cast("R", _inspect(choose).result(kept.encode()))
    with _making(scope, name):
        return _record(scope, name, choose, choose(*arguments, **keywords))


async def once_async[**P, R](
    name: str, choose: Callable[P, Awaitable[R]], /, *arguments: P.args, **keywords: P.kwargs
) -> R:
    """Async version of `once`."""
    scope = _find_job(name)
    if scope is None:
        return await choose(*arguments, **keywords)
    if kept := scope.events.recall_choice(name):
        return cast("R", _inspect(choose).result(kept.encode()))
    with _making(scope, name):
        return _record(scope, name, choose, await choose(*arguments, **keywords))


def _find_job(name: str) -> Scope | None:
    if not (isinstance(name, str) and name.isprintable() and 0 < len(name) <= NAME_CHARACTERS_MAX):
        raise ValueError(f"a choice's name must be one line of 1 to {NAME_CHARACTERS_MAX} characters: {name!r:.100}")
    runner = current_runner("once()", of_workflow=True)
    if not isinstance(runner, ScopeRunner) or not runner.scope.config.retry_within_ms:
        return None
    runner.scope.require_open()
    return runner.scope


def _inspect(choose: Callable[..., Any]) -> Shape:
    try:
        return inspect_callable(choose)
    except ContractError:  # a class, or a built-in such as `time.time`, counts as not annotated
        return inspect_callable(lambda: None)


@contextmanager
def _making(scope: Scope, name: str) -> Iterator[None]:
    token = choosing.set(f"{choosing.get()}{name}\n")
    try:
        yield
    except BaseException:
        scope.events.choice_names.discard(name)  # the job may ask again
        raise
    finally:
        choosing.reset(token)


def _record[R](scope: Scope, name: str, choose: Callable[..., Any], value: R) -> R:
    """Queue the choice. The job's next call waits until it is in the ledger."""
    scope.require_open()
    shape = _inspect(choose)
    marked = [each for each in tuple(scope.secrets) if type(each) is not CredentialText]  # a name must not fail a job
    payload = "" if shape.returns_secret else encode_choice(value, shape.result, marked)
    if not payload:
        raise TypeError(
            f"the choice {name!r} cannot be recorded, so a retry could not repeat it. Return up to 64 KiB without "
            f"secrets: plain data, or the type that the function is annotated with. Its type is "
            f"{type(value).__name__}. For an async function, use once_async"
        )
    assert scope.latest_status is not None  # a job waits for its status on entry
    beat = heartbeat(scope.config, scope.latest_status, scope.opening.instance, clock.wall_ms())
    scope.events.queue(replace(beat, attributes={CHOICE: name, CHOSEN: payload}))
    return value
