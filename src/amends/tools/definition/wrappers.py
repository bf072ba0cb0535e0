"""Work out how a decorated function is called: its signature, and whether it returns an awaitable.

`functools.wraps` makes a wrapper look like the function inside it, although it may supply arguments or wait for a
coroutine. A wrapper that takes `*args` shows neither in its signature, so this module reads how its source calls the
inner function. Where that is not evident, the wrapper counts as a plain function with the inner one's parameters.

In that case, pass the arguments by keyword, and write a wrapper that returns an awaitable as `async def`.

- Decorators above the amends decorator run before the call is recorded. Put permission checks there. They do not run
  when a compensator re-sends the call.
- Decorators below it, and those on a handler, are part of the call. The outermost one decides the signature and whether
  the call is awaited. A wrapper that waits for a coroutine makes a plain tool, and an argument that a wrapper supplies
  is not recorded.
- `.options(...)` runs the decorators above the tool. If such a decorator is a proxy object, as with `wrapt`, only
  `amends.tools.options` runs it.

A compensator finds the tools of its modules and of every module that they import, even if a framework's decorator has
replaced the function with an object. Declare the handlers on the function inside that object, as in
`@book.func.undo(...)` with LangChain's `@tool`.
"""

from __future__ import annotations

import ast
import functools
import inspect
from contextlib import suppress
from dataclasses import replace
from inspect import Parameter, Signature
from types import FunctionType, MethodType
from typing import Any

from amends.common.annotations import read_signature
from amends.schemas._record import Record

_POSITIONAL = (Parameter.POSITIONAL_ONLY, Parameter.POSITIONAL_OR_KEYWORD)
_VARIABLE = (Parameter.VAR_POSITIONAL, Parameter.VAR_KEYWORD)


class Calling(Record):
    """How a callable is called from the outside."""

    signature: Signature
    asynchronous: bool
    may_defer: bool = False  # a plain function around an asynchronous one: only its result shows whether it waits
    wrapped: bool = False  # a wrapper sees the arguments, so they are passed as the caller gave them
    supplied: frozenset[str] = frozenset()  # parameters that a wrapper may pass by keyword
    unclear: bool = False  # a wrapper may supply further arguments


def calling_of(function: Any, *, returns_awaitable: bool) -> Calling:
    """Describe a callable. `returns_awaitable` says whether the innermost function is annotated so.

    Raises:
        TypeError, ValueError: The callable has no signature.
    """
    if isinstance(function, functools.partial):
        inner = calling_of(function.func, returns_awaitable=returns_awaitable)
        bound = functools.partial(_stub(inner.signature), *function.args, **function.keywords)
        return replace(inner, signature=read_signature(bound))
    if inspect.ismethod(function):
        inner = calling_of(function.__func__, returns_awaitable=returns_awaitable)
        return replace(inner, signature=read_signature(MethodType(_stub(inner.signature), function.__self__)))
    called = type(function).__call__ if inspect.isfunction(type(function).__call__) else function
    is_coroutine = inspect.iscoroutinefunction(function) or inspect.iscoroutinefunction(called)
    if not hasattr(function, "__wrapped__"):
        if called is not function and not hasattr(function, "__signature__"):
            return calling_of(called.__get__(function), returns_awaitable=returns_awaitable or is_coroutine)
        return Calling(read_signature(function), is_coroutine or returns_awaitable)
    inner = calling_of(function.__wrapped__, returns_awaitable=returns_awaitable)
    source = _Source(function, called)
    asynchronous = is_coroutine or (inner.asynchronous and source.returns_inner_result())
    may_defer = not asynchronous and (inner.asynchronous or inner.may_defer)
    outer = replace(inner, asynchronous=asynchronous, may_defer=may_defer, wrapped=True)
    declared = getattr(function, "__signature__", None)
    if declared is not None and declared is not getattr(function.__wrapped__, "__signature__", None):
        return replace(outer, signature=read_signature(function))
    if type(called) is not FunctionType:  # a proxy, or a wrapper that is not written in Python
        return outer
    own = function if called is function else MethodType(called, function)
    return _with_parameters(outer, read_signature(own, follow_wrapped=False), source)


def _stub(signature: Signature) -> Any:
    def stub() -> None: ...

    stub.__dict__["__signature__"] = signature
    return stub


def _with_parameters(inner: Calling, own: Signature, source: _Source) -> Calling:
    """Combine a wrapper's own parameters with those of the inner function that it passes on."""
    theirs = inner.signature.parameters
    ours = own.parameters
    positional = [each for each in theirs.values() if each.kind in _POSITIONAL]
    named = [each for each in ours.values() if each.kind not in _VARIABLE]
    leading = [each for each in named if each.kind in _POSITIONAL]
    rest = {each.kind: each.name for each in ours.values() if each.kind in _VARIABLE}
    before, keywords, exact = source.passed(rest.get(Parameter.VAR_POSITIONAL))
    optional = source.keys_set(rest.get(Parameter.VAR_KEYWORD))
    keywords -= ours.keys()
    if Parameter.VAR_POSITIONAL in rest:
        if not exact:
            before = [each.name for each in leading]
        by_name = dict(zip(before, positional, strict=False))
        first = [by_name.get(each.name, each) for each in leading]
        skipped = positional[: len(before)]
    else:
        names = [each.name for each in leading]
        renamed = len(leading) == len(positional) and (before == names if exact else not ours.keys() & theirs.keys())
        first = positional if renamed else leading
        skipped = positional[: len(before if exact else leading)]
    found = {each.name: _inherit(each, theirs) for each in (*first, *named[len(leading) :])}
    for each in theirs.values():
        if each.name in found or each.name in keywords or any(each is other for other in skipped):
            continue
        if Parameter.VAR_POSITIONAL in rest:
            found[each.name] = each
        elif Parameter.VAR_KEYWORD in rest and each.kind not in (Parameter.POSITIONAL_ONLY, Parameter.VAR_POSITIONAL):
            found[each.name] = each.replace(kind=max(each.kind, Parameter.KEYWORD_ONLY))
    signature = inner.signature
    with suppress(ValueError):  # a default before a required parameter cannot be expressed
        signature = signature.replace(parameters=sorted(found.values(), key=lambda each: each.kind))
    supplied = inner.supplied | ((keywords | optional) & theirs.keys())
    return replace(inner, signature=signature, supplied=supplied, unclear=inner.unclear or not exact)


def _inherit(own: Parameter, theirs: Any) -> Parameter:
    """Give a wrapper's parameter the annotation and, if it has none, the keyword default of its namesake."""
    inner = theirs.get(own.name, own)
    inherits = own.default is Parameter.empty and own.kind is Parameter.KEYWORD_ONLY
    return own.replace(annotation=inner.annotation, default=inner.default if inherits else own.default)


class _Source:
    """The body of a wrapper. It is empty if the source is not available."""

    def __init__(self, wrapper: Any, called: Any) -> None:
        self._nodes: list[ast.AST] = []
        self._body: list[ast.stmt] = []
        self._names: set[str] = set()  # the expressions by which the wrapper refers to the inner function
        with suppress(AttributeError, OSError, SyntaxError, TypeError, ValueError, IndexError):
            code = called.__code__
            inner = wrapper.__wrapped__
            text = inspect.getsource(code)
            tree = ast.parse(f"if 1:\n{text}" if text[0].isspace() else text)
            kinds = ast.FunctionDef | ast.AsyncFunctionDef
            self._body = next((n.body for n in ast.walk(tree) if isinstance(n, kinds) and n.name == code.co_name), [])
            self._nodes = [node for statement in self._body for node in ast.walk(statement)]
            if called is not wrapper:
                self._names = {f"{code.co_varnames[0]}.{n}" for n, value in vars(wrapper).items() if value is inner}
            cells = zip(code.co_freevars, called.__closure__ or (), strict=True)
            self._names.update(name for name, cell in cells if cell.cell_contents is inner)

    def returns_inner_result(self) -> bool:
        """Return whether every `return` gives what the inner function, or a local coroutine function, returned."""
        local = [node for node in self._nodes if isinstance(node, ast.AsyncFunctionDef)]
        nested = {id(each) for node in local for each in ast.walk(node)}
        names = self._names | {node.name for node in local}
        returned = [node.value for node in self._nodes if isinstance(node, ast.Return) and id(node) not in nested]
        values = [self._assigned(value.id) if isinstance(value, ast.Name) else value for value in returned]
        return bool(values) and all(isinstance(each, ast.Call) and ast.unparse(each.func) in names for each in values)

    def passed(self, args: str | None) -> tuple[list[str], set[str], bool]:
        """Return the inner call's arguments before `*args`, its keywords, and whether these are evident."""
        calls: list[tuple[tuple[str, ...], set[str]]] = []
        for call in (node for node in self._nodes if isinstance(node, ast.Call)):
            texts = [ast.unparse(each) for each in (call.func, *call.args)]
            at = next((at for at, text in enumerate(texts) if text in self._names), None)
            if at == 0:
                calls.append((tuple(texts[1:]), {each.arg for each in call.keywords if each.arg}))
            elif at is not None and f"*{args}" in texts[at:]:  # as in `retrying(function, *args)`
                calls.append((tuple(texts[at + 1 :]), set()))
        forms = {form for form, _ in calls}
        if len(forms) != 1:
            return [], set(), False
        before = list(forms.pop())
        if args is not None:
            prepended = self._prepended(args)
            if prepended is None or before[-1:] != [f"*{args}"]:
                return [], set(), False
            before[-1:] = prepended
        if any(each.startswith("*") for each in before):
            return [], set(), False
        return before, set.intersection(*(keywords for _, keywords in calls)), True

    def _prepended(self, args: str) -> list[str] | None:
        """Return what `args = (db, *args)` puts in front, or None if `args` is changed in any other way."""
        match self._assigned(args):
            case ast.Tuple([*first, ast.Starred(ast.Name(name))]) | ast.BinOp(
                ast.Tuple(first), ast.Add(), ast.Name(name)
            ):
                always = any(isinstance(n, ast.Assign) and ast.unparse(n.targets[0]) == args for n in self._body)
                return [ast.unparse(each) for each in first] if always and name == args else None
            case _:
                return None if self._stores(args) else []

    def keys_set(self, kwargs: str | None) -> set[str]:
        """Return the keywords that the wrapper may add, as in `kwargs["db"] = db` or `kwargs.setdefault("db", db)`."""
        found: set[str] = set()
        for node in self._nodes:
            match node:
                case ast.Subscript(ast.Name(name), ast.Constant(str(key)), ast.Store()) if name == kwargs:
                    found.add(key)
                case ast.Call(ast.Attribute(ast.Name(name), "setdefault"), [ast.Constant(str(key)), *_]) if (
                    name == kwargs
                ):
                    found.add(key)
                case ast.Call(func=func, keywords=keywords) if ast.unparse(func) in (*self._names, f"{kwargs}.update"):
                    found.update(each.arg for each in keywords if each.arg)
        return found

    def _stores(self, name: str) -> int:
        return sum(isinstance(n, ast.Name) and n.id == name and isinstance(n.ctx, ast.Store) for n in self._nodes)

    def _assigned(self, name: str) -> ast.expr | None:
        assignments = (node for node in self._nodes if isinstance(node, ast.Assign))
        values = [node.value for node in assignments if ast.unparse(node.targets[0]) == name]
        return values[0] if values and self._stores(name) == 1 else None
