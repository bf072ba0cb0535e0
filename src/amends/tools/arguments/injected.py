"""Identify injected arguments, which reach the tool but are neither recorded nor compared.

An argument is injected if its annotation contains `NotRecorded` or one of LangChain's markers, or if its annotation or
its value is the context type of an agent framework. Types are recognised by name, so no framework is imported.

These types and their subclasses are injected by default:

- Pydantic AI: `RunContext`
- LangChain, LangGraph: `ToolRuntime`, `Runtime`, `RunnableConfig`, stores, callback managers, and `InjectedToolArg`
  with its subclasses, such as `InjectedState`
- OpenAI Agents: `RunContextWrapper`, `ToolContext`
- MCP, FastMCP: `Context`
- Google ADK, Strands: `ToolContext`
- AutoGen: `CancellationToken`

Injection has these consequences:

- Calls that differ only in an injected argument are equal. If it says whom the call is for, record it: `user:
  Annotated[str, InjectedToolArg, Recorded]`.
- A part that an expression names, such as `input.ctx.deps.tenant`, is recorded and compared. This does not apply to
  `NotRecorded` arguments, which no expression may read, or to expressions in the override file, a probe or a verify.
- A `NotRecorded` string of 8 to 4,095 characters, alone or in a dict, is redacted from recorded errors. Text inside
  other objects is not.
- A compensator cannot re-send a call that had an injected argument, so give the tool a probe. `step.input` has only
  what is recorded.
- A `preflight` or `capture` that names the parameter receives the object itself. The capture of a `restore` runs again
  in a compensator, so of a context that it requires it receives only the recorded parts, as nested dicts. An
  `InjectedToolArg` that it names is recorded.
- A contract by name records a call before the framework has injected anything, so the adapter supplies the values.
"""

from __future__ import annotations

import ast
import functools
import types
import typing
from collections.abc import Collection, Mapping
from enum import Enum, auto
from typing import Annotated, Any

Path = tuple[str, ...]


class NotRecorded:
    """Marks an argument that is passed to the tool but not recorded or compared: `db: Annotated[Db, NotRecorded]`."""


class Recorded:
    """Marks an injected argument that is recorded and compared: `Annotated[str, InjectedToolArg, Recorded]`."""


class Injection(Enum):
    """What an annotation says about a parameter. Where it says several things, the first member wins."""

    RECORDED = auto()
    DECLARED = auto()  # marked `NotRecorded`
    MARKED = auto()  # marked with `InjectedToolArg` or a subclass
    CONTEXT = auto()  # a framework's context type


_CONTEXTS = {
    "agents": ("RunContextWrapper",),
    "autogen_core": ("CancellationToken",),
    "fastmcp": ("Context",),
    "google.adk": ("ToolContext", "Context", "ReadonlyContext", "InvocationContext"),
    "langchain_core": ("RunnableConfig", "BaseCallbackManager", "BaseRunManager"),
    "langgraph": ("ToolRuntime", "Runtime", "BaseStore"),
    "mcp": ("Context", "RequestContext", "ServerRequestContext"),
    "pydantic_ai": ("RunContext",),
    "strands": ("ToolContext", "ExecuteToolContext"),
}
_MARKERS = {"langchain_core": ("InjectedToolArg",)}
_UNRESOLVED = {
    "Recorded": Injection.RECORDED,
    "NotRecorded": Injection.DECLARED,
    "RunnableConfig": Injection.CONTEXT,
    **dict.fromkeys(("InjectedToolArg", "InjectedToolCallId", "InjectedState", "InjectedStore"), Injection.MARKED),
}
"""Names that count even if they cannot be resolved, because the argument's value would not show what it is."""


def injection_of(hint: Any, names: Mapping[str, Any]) -> Injection | None:
    """Return what an annotation says. `names` resolves the parts of one that could not be evaluated as a whole."""
    hint = hint.__forward_arg__ if isinstance(hint, typing.ForwardRef) else hint
    if isinstance(hint, str):
        try:
            return _of_source(ast.parse(hint.strip(), mode="eval").body, names)
        except (SyntaxError, ValueError):
            return None
    origin = typing.get_origin(hint)
    arguments = typing.get_args(hint)
    if origin is Annotated:
        return _strongest([injection_of(arguments[0], names), *map(_of_marker, arguments[1:])])
    if origin in (typing.Union, types.UnionType):
        return _of_union([injection_of(each, names) for each in arguments if each is not type(None)])
    bare = origin or hint
    if isinstance(bare, type):
        return Injection.CONTEXT if _is_context_type(bare) else None
    aliased = getattr(bare, "__supertype__", None)
    try:
        aliased = aliased or getattr(bare, "__value__", None)
        return None if aliased is None else injection_of(aliased, names)
    except (NameError, RecursionError):  # a `type` alias is evaluated lazily, and may refer to itself
        return None


def is_context(value: Any) -> bool:
    """Return whether a value is the context object of a framework."""
    kind: type = type(value)
    if kind is dict:  # a `RunnableConfig` is a plain dict
        return "configurable" in value and "callbacks" in value
    return _is_context_type(kind)


def takes_context(hint: Any, names: Mapping[str, Any]) -> bool:
    """Return whether an annotation names a framework's context type, whatever markers it has."""
    bare = typing.get_args(hint)[0] if typing.get_origin(hint) is Annotated else hint
    return injection_of(bare, names) is Injection.CONTEXT


def find_own_paths(value: Any) -> list[Path]:
    """Return the paths to the application's data in an injected value.

    The rest of a context differs in every call, so recording it would hide every repeat. It can also hold API keys.
    """
    if not is_context(value):
        return [()]
    if isinstance(value, dict):
        return [("configurable", key) for key in value["configurable"] if not key.startswith(("__", "checkpoint_"))]
    return [(name,) for name in ("context", "deps", "user_id") if hasattr(value, name)]


def parts_at(value: Any, paths: Collection[Path]) -> Any:
    """Return the parts of a value that `paths` lead to, as nested dicts. An empty path selects the whole value."""
    if () in paths or value is None:
        return value
    read = value.get if isinstance(value, Mapping) else functools.partial(_attribute, value)
    heads = sorted({path[0] for path in paths})
    return {head: parts_at(read(head), [path[1:] for path in paths if path[0] == head]) for head in heads}


def _attribute(value: object, name: str) -> Any:
    return getattr(value, name, None)


def _strongest(found: list[Injection | None]) -> Injection | None:
    return next((each for each in Injection if each in found), None)


def _of_union(members: list[Injection | None]) -> Injection | None:
    """With `str | RunContext`, only the value can tell. A marker on any member applies to the parameter."""
    found = _strongest(members)
    return None if found is Injection.CONTEXT and None in members else found


def _of_marker(marker: object) -> Injection | None:
    kind = marker if isinstance(marker, type) else type(marker)
    if kind in (Recorded, NotRecorded):
        return Injection.RECORDED if kind is Recorded else Injection.DECLARED
    return Injection.MARKED if _descends_from(kind, _MARKERS) else None


def _of_source(node: ast.expr, names: Mapping[str, Any]) -> Injection | None:
    match node:
        case ast.Constant(value=str(text)):
            return injection_of(text, names)
        case ast.BinOp(left=left, right=right):
            return _of_union([_of_source(each, names) for each in (left, right) if _last_name(each) != "None"])
        case ast.Subscript(value=head, slice=inside):
            parts = inside.elts if isinstance(inside, ast.Tuple) else [inside]
            if _last_name(head) == "Annotated":
                markers = (_of_source(each, names) for each in parts[1:] if not isinstance(each, ast.Constant))
                return _strongest([_of_source(parts[0], names), *markers])
            if _last_name(head) in ("Optional", "Union"):
                return _of_union([_of_source(each, names) for each in parts if _last_name(each) != "None"])
            return _of_source(head, names)
        case ast.Call(func=marker):
            return _of_source(marker, names)
        case ast.Name(id=name) if name in names and not isinstance(names[name], str):
            return _of_marker(names[name]) or injection_of(names[name], {})
        case _:
            return _UNRESOLVED.get(_last_name(node))


def _last_name(node: ast.expr) -> str:
    return ast.unparse(node).rpartition(".")[2]


@functools.lru_cache(maxsize=1_000)
def _is_context_type(kind: type) -> bool:
    return _descends_from(kind, _CONTEXTS)


def _descends_from(kind: type, known: Mapping[str, tuple[str, ...]]) -> bool:
    if any(
        base.__name__ in classes and f"{base.__module__}.".startswith(f"{package}.")
        for base in kind.__mro__
        for package, classes in known.items()
    ):
        return True
    bases = vars(kind).get("__orig_bases__", ())  # a TypedDict's bases are not in its MRO
    return any(isinstance(base, type) and _descends_from(base, known) for base in bases)
