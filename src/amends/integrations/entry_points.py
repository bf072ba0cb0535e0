"""The entry points of `import amends`. Each names a kind of program, and has the options that are right for it."""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from importlib import import_module
from typing import TYPE_CHECKING, Any, Unpack, overload

from amends import integrations
from amends.producers import workflow
from amends.tools import DeclaredTool, read_only
from amends.tools.definition.durations import Duration
from amends.tools.definition.options import ToolOptions

if TYPE_CHECKING:
    from amends.integrations.tool_loop import ProtectedTools

type Functions = Sequence[Callable[..., Any]] | Mapping[str, Callable[..., Any]]

_ADAPTERS = {  # by the package or module that defines a base class of the agent
    "langgraph": "langchain",
    "agents.agent": "openai_agents",  # many applications have a package `agents` of their own
    "pydantic_ai": "pydantic_ai",
    "crewai": "crewai",
    "agent_framework": "agent_framework",
    "google.adk": "google_adk",
    "llama_index": "llama_index",
    "strands": "strands",
}


def job[**P, R](
    id: str | Callable[..., str], *, retry_within: Duration = "30m", remember_for: Duration = "14d", **options: Any
) -> Callable[[Callable[P, R]], Callable[P, R]]:
    """Run a function as a job that its queue may deliver many times.

    A retry continues with the calls of the earlier tries. They are undone if no retry comes, and a job that has
    finished does not run again.

    Args:
        id: A format string that is filled in from the function's arguments, such as `"fulfil-{order}"`, or a function
            that takes those arguments.
        retry_within: How long to keep the calls after each failed try. Choose more than your queue's longest delay.
        remember_for: How long to refuse the job once it has finished.
        options: Further options of `workflow`.

    Raises:
        ValueError: `id` is a constant, so that every later job would count as a duplicate of the first.
    """
    if isinstance(id, str) and "{" not in id:
        raise ValueError(f'The id of a job must name its work, as "fulfil-{{order}}" does, but {id!r} is a constant.')
    return workflow.run(id, retry_within=retry_within, remember_for=remember_for, **options)


@overload
def chat(agent: Functions, **options: Unpack[integrations.Options]) -> ProtectedTools: ...
@overload
def chat[Agent](agent: Agent, **options: Unpack[integrations.Options]) -> Agent: ...
def chat(agent: Any, **options: Unpack[integrations.Options]) -> Any:
    """Protect an agent whose answers a person reads. A turn's finished calls stay, and can be undone for a day.

    It is `protect` with `chat="keep"` and `undo_for="24h"`.
    """
    defaults: integrations.Options = {"chat": "keep", "undo_for": "24h"}
    return protect(agent, **(defaults | options))


@overload
def protect(agent: Functions, **options: Unpack[integrations.Options]) -> ProtectedTools: ...
@overload
def protect[Agent](agent: Agent, **options: Unpack[integrations.Options]) -> Agent: ...
def protect(agent: Any, **options: Unpack[integrations.Options]) -> Any:
    """Protect an agent whose tasks are all or nothing. It calls the `protect` of the agent's framework.

    Args:
        agent: What that function takes, such as a compiled graph, or the functions of a plain tool loop.

    Raises:
        TypeError: The agent belongs to no supported framework.
    """
    return import_module(f"amends.integrations.{_find_adapter(agent)}").protect(agent, **options)


def sql[**P, R](label: str, /, **options: Unpack[ToolOptions]) -> Callable[[Callable[P, R]], DeclaredTool[P, R]]:
    """Declare a tool that changes nothing but PostgreSQL, and record its transactions. It needs no undo.

    It calls `intercept(contracts=["postgres"])`, so import the tool before any connection is opened.

    Args:
        label: What the user is told that a call has done, such as "the task {title}".
    """
    if not isinstance(label, str):
        raise TypeError('Give the tool a label for its user, as in @amends.sql("the task {title}").')
    from amends.integrations.outgoing import intercept  # it is slow to import, and most programs do without it

    intercept(contracts=["postgres"])
    options["label"] = label
    return lambda function: read_only(f"sql.{function.__name__}", **options)(function)


def _find_adapter(agent: object) -> str:
    if isinstance(agent, list | tuple | Mapping):
        return "tool_loop"
    for kind in reversed(type(agent).__mro__):
        for package, adapter in _ADAPTERS.items():
            if f"{kind.__module__}.".startswith(f"{package}."):
                return adapter
    raise TypeError(
        f"amends cannot tell the framework of a {type(agent).__qualname__}. Pass an agent of LangGraph, OpenAI Agents, "
        "Pydantic AI, CrewAI, Microsoft Agent Framework, Google ADK, LlamaIndex or Strands, or a list of functions."
    )
