"""Inspect a callable to find which parameters are recorded and which amends fills in.

Functions, methods, partials and callable objects are treated alike. `self` and `cls` are not recorded. The parameter
whose default is `KEY` receives the idempotency key. In a handler, the parameter annotated `Step` receives the step.
"""

from __future__ import annotations

import functools
import inspect
import types
import typing
from collections.abc import Awaitable, Callable, Coroutine, Mapping
from contextlib import suppress
from copy import deepcopy
from dataclasses import dataclass, field, is_dataclass
from typing import TYPE_CHECKING, Any, Final, NamedTuple, cast

from amends.common.annotations import has_text, read_signature
from amends.schemas.payload.codec import SecretDigest, decode_payload, decoded_form, encode_payload
from amends.schemas.payload.values import is_plain
from amends.tools.arguments.conversion import for_handler
from amends.tools.arguments.credentials import HIDDEN
from amends.tools.arguments.expressions import MISSING
from amends.tools.arguments.injected import Injection, injection_of, takes_context
from amends.tools.arguments.pydantic_types import is_model_class
from amends.tools.arguments.secrets import has_marked_class, holds_masked, is_secret, secret_names
from amends.tools.arguments.type_hints import evaluated
from amends.tools.definition.wrappers import Calling, calling_of
from amends.tools.errors import ArgumentsDoNotFit, ContractError
from amends.tools.step import Step

if TYPE_CHECKING:
    from pydantic import TypeAdapter  # it is slow to import, and declaring a tool does not need it

AnyCallable = Callable[..., Any]
_SCALARS = (str, int, float, bool, bytes)


class _Key(str):
    __slots__ = ()

    def __repr__(self) -> str:
        return "KEY"

    def __reduce__(self) -> str:
        return "KEY"


KEY: Final[str] = _Key("(amends replaces this by the idempotency key)")
"""The default value that marks a parameter as the idempotency key: `idempotency_key: str = KEY`.

amends passes the same key on every attempt and hides the parameter from the tool's signature.
"""


def underlying(callable_object: object) -> Any:
    """Return the plain function inside any partials, methods, wrappers and callable objects."""
    function: Any = callable_object
    while True:
        if isinstance(function, functools.partial):
            function = cast("Any", function).func
        elif hasattr(function, "__wrapped__"):
            function = function.__wrapped__
        elif inspect.ismethod(function):
            function = function.__func__
        elif not inspect.isroutine(function) and not hasattr(function, "__code__"):
            called = getattr(type(function), "__call__", None)  # noqa: B004 - needs the method, not a bool
            if not inspect.isfunction(called):
                return function
            function = called
        else:
            return function


def source_location(function: object) -> str:
    """Return the `file:line` where `function` is defined, or its name if it has no source."""
    code = getattr(underlying(function), "__code__", None)
    if code is None:
        return repr(getattr(function, "__qualname__", type(function).__qualname__))
    return f"{code.co_filename}:{code.co_firstlineno}"


class Hidden(NamedTuple):
    """The parameters whose values must not be recorded. `Shape` describes the fields."""

    secrets: frozenset[str]
    masking: frozenset[str]


NOTHING_HIDDEN: Final = Hidden(frozenset(), frozenset())


@dataclass(frozen=True, slots=True)
class Shape:
    """The inspected signature of a tool or handler. `recorded` holds the parameters that a caller passes."""

    function: AnyCallable
    location: str
    recorded: Mapping[str, inspect.Parameter]
    hints: Mapping[str, Any]  # the types of the recorded parameters, where they could be evaluated
    self_name: str | None
    key_name: str | None
    step_name: str | None
    marked: frozenset[str]  # the parameters that are secret whatever their types
    asynchronous: bool
    signature: inspect.Signature  # the callable's complete signature
    returns: Any  # the return type, after awaiting
    calling: Calling
    injected: Mapping[str, Injection]  # those of `recorded` that are passed on but left out of the record
    may_be_context: tuple[str, ...]  # parameters that are injected if their value is a framework's context
    supplied: Mapping[str, bool] = field(default_factory=dict, kw_only=True)
    """The parameters that are `injected` or marked `Recorded`, and whether each takes the framework's context."""
    variable: frozenset[str] = field(init=False)  # `*args` and `**kwargs`
    required: frozenset[str] = field(init=False)  # recorded parameters without a default
    takes_any_keyword: bool = field(init=False)
    unresolved: tuple[str, ...] = field(init=False)  # parameters whose annotation could not be evaluated
    may_hide: bool = field(init=False)  # otherwise `find_hidden` never finds anything
    _hidden: dict[int, Hidden] = field(init=False, default_factory=dict, compare=False)  # see `_read_hidden`

    @property
    def secrets(self) -> frozenset[str]:
        """The parameters that are secret as a whole."""
        return self._read_hidden().secrets

    @property
    def masking(self) -> frozenset[str]:
        """The parameters that may contain pydantic secrets."""
        return self._read_hidden().masking

    @property
    def returns_secret(self) -> bool:
        return is_secret(self.resolve(self.returns))

    @property
    def involves_secrets(self) -> bool:
        """Whether the callable takes or returns a secret, so that its result may hold one."""
        return bool(self.secrets) or self.returns_secret

    @property
    def all_parameters(self) -> Mapping[str, inspect.Parameter]:
        return self.signature.parameters

    def __post_init__(self) -> None:
        variable = (inspect.Parameter.VAR_POSITIONAL, inspect.Parameter.VAR_KEYWORD)
        required = frozenset(
            n for n, p in self.recorded.items() if p.default is inspect.Parameter.empty and p.kind not in variable
        )
        # Precomputed, because every handler call needs them.
        object.__setattr__(self, "required", required - self.calling.supplied)
        object.__setattr__(self, "unresolved", tuple(n for n, hint in self.hints.items() if has_text(hint)))
        object.__setattr__(self, "may_hide", bool(self.unresolved) or self._read_hidden() != NOTHING_HIDDEN)
        object.__setattr__(self, "variable", frozenset(n for n, p in self.recorded.items() if p.kind in variable))
        any_keyword = any(p.kind is inspect.Parameter.VAR_KEYWORD for p in self.recorded.values())
        object.__setattr__(self, "takes_any_keyword", any_keyword)

    def fit(self, arguments: Mapping[str, Any]) -> dict[str, Any]:
        """Convert recorded arguments to their parameters' types, for example a dict back to its model.

        Raises:
            ArgumentsDoNotFit: An argument cannot be converted. The message contains no values.
        """
        return {name: self._fit(name, value) for name, value in arguments.items()}

    def resolve(self, hint: Any) -> Any:
        """Evaluate a hint that is still text, because its class may have been defined after the function."""
        return _hint(hint, underlying(self.function)) if has_text(hint) else hint

    def list_unknown(self) -> list[str]:
        """Return the parameters whose annotations name an unknown class, so that no value can be fitted to them."""
        return [name for name, hint in self._resolve_all().items() if has_text(hint) or _is_incomplete(_adapter(hint))]

    def find_hidden(self, given: Mapping[str, object]) -> Hidden:
        """Return what a call must hide. If only a type checker imports a class, only its values show its secrets."""
        hidden = self._read_hidden()
        if not self.unresolved or is_plain(given):
            return hidden
        secrets = hidden.secrets.union(name for name in self.unresolved if has_marked_class(given.get(name)))
        return Hidden(secrets, hidden.masking.union(self.unresolved))

    def _resolve_all(self) -> dict[str, Any]:
        return {name: self.resolve(hint) for name, hint in self.hints.items()}

    def _read_hidden(self) -> Hidden:
        """Read the annotations, and again if one was unresolved and the module has since defined more names."""
        version = len(_names_of(underlying(self.function))) if self.unresolved else 0
        if (hidden := self._hidden.get(version)) is None:
            hints = self._resolve_all()
            secrets = self.marked.union(name for name, hint in hints.items() if is_secret(hint))
            masking = frozenset(name for name, hint in hints.items() if holds_masked(hint))
            hidden = Hidden(secrets, masking)
            self._hidden.clear()
            self._hidden[version] = hidden
        return hidden

    def fits_as_it_is(self, name: str, value: object) -> bool:
        """Return whether `value` is a scalar of exactly its parameter's type, so that it needs no validation."""
        return type(value) is self.hints.get(name) and type(value) in _SCALARS

    def result(self, payload: bytes | None) -> object:
        """Convert a recorded result to the annotated return type, for example a dict back to its model.

        The result is returned as recorded if the conversion would change it or is ambiguous. Without a payload, this
        returns MISSING, or None if the function is annotated to return None.
        """
        if payload is None:
            return None if self.returns in (None, type(None)) else MISSING
        value = decode_payload(payload)
        rebuilt = _as_only_member(self.resolve(self.returns), value)
        return value if rebuilt is MISSING else rebuilt

    def _fit(self, name: str, value: Any) -> Any:
        if self.fits_as_it_is(name, value):
            return value
        hint = self.resolve(self.hints.get(name, Any))
        adapter = _adapter(hint)
        value = for_handler(hint, value)
        if adapter is None:
            return value
        try:
            return _rebuilt(adapter, value)
        except ValueError as error:
            from pydantic import ValidationError

            if not isinstance(error, ValidationError):
                raise
            found = error.errors(include_input=False, include_url=False, include_context=False)
            why = "; ".join(entry["type"].replace("_", " ") for entry in found[:3])
            raise ArgumentsDoNotFit(
                f"{self.location}: the recorded {name!r} (a {type(value).__name__}) does not fit its parameter: {why}."
            ) from None


def _as_only_member(hint: Any, value: object) -> object:
    """Like `_as_it_was`, but return MISSING if the value fits several members of a union."""
    is_union = typing.get_origin(hint) in (typing.Union, types.UnionType)
    hints = typing.get_args(hint) if is_union else (hint,)
    fitting = [rebuilt for each in hints if (rebuilt := _as_it_was(each, value)) is not MISSING]
    return fitting[0] if len(fitting) == 1 else MISSING


def _as_it_was(hint: Any, value: object) -> object:
    """Convert a recorded value to `hint`, or return MISSING if the converted value would be recorded differently."""
    try:
        adapter = _adapter(hint)
        if adapter is not None and HIDDEN.search(encode_payload(value)):
            rebuilt = _build_around_credentials(hint, value)
        else:
            converted = for_handler(hint, value)
            rebuilt = converted if adapter is None else _rebuilt(adapter, converted)
    except Exception:  # a validator may raise anything, but the call has succeeded regardless
        return MISSING
    return rebuilt if decoded_form(rebuilt) == value else MISSING


def _build_around_credentials(hint: Any, value: Any) -> object:
    """Build a value's type from its parts, because the digest of a credential in it would fail validation."""
    if isinstance(value, SecretDigest):
        return value
    hint = getattr(hint, "__value__", hint)  # of a `type` statement
    kind = typing.get_origin(hint) or hint
    parts = typing.get_args(hint)
    if kind in (typing.Union, types.UnionType, typing.Annotated):
        return _as_only_member(parts[0] if kind is typing.Annotated else hint, value)
    if is_model_class(kind):
        declared = {name: each.rebuild_annotation() for name, each in kind.model_fields.items()}
        given = {"root": value} if kind.__pydantic_root_model__ else value
        built_fields: dict[str, Any] = {name: _as_it_was(declared.get(name, Any), given[name]) for name in given}
        return kind.model_construct(**built_fields)
    if isinstance(value, list):
        hints = parts if kind is tuple and ... not in parts else (*parts, Any)[:1] * len(value)
        return (list if issubclass(list, kind) else kind)(map(_as_it_was, hints, value))
    declared = typing.get_type_hints(kind)
    other = parts[1] if len(parts) == 2 else Any  # as in `dict[str, Login]`
    fields = {name: _as_it_was(declared.get(name, other), item) for name, item in value.items()}
    if not is_dataclass(kind):
        return fields if kind is Mapping else kind(**fields)
    built = object.__new__(cast("type[object]", kind))
    for name, item in fields.items():
        object.__setattr__(built, name, item)
    return built


def _rebuilt(adapter: TypeAdapter[Any], value: object) -> Any:
    """Validate a value by field names if that reproduces the record, otherwise by names and aliases.

    Models are recorded by field name, whereas a service's own JSON uses the aliases.
    """
    if type(value) in (dict, list):
        from pydantic import ValidationError

        with suppress(ValidationError):
            by_names = adapter.validate_python(deepcopy(value), by_name=True, by_alias=False)  # validators may mutate
            if decoded_form(by_names) == value:
                return by_names
        value = deepcopy(value)  # the agent may hold this same object
    return adapter.validate_python(value, by_name=True)


def inspect_callable(function: AnyCallable, *, handler: bool = False) -> Shape:
    """Inspect a tool function or, with `handler`, a handler.

    Raises:
        ContractError: The callable cannot be used. The message says what to change.
    """
    location = source_location(function)
    if isinstance(function, staticmethod | classmethod):
        raise ContractError(f"{location}: put @staticmethod or @classmethod above the amends decorator.")
    target = underlying(function)
    if not callable(function) or inspect.isclass(function):
        raise ContractError(f"{location}: expected a function, method or callable object, not {type(function)}.")
    if inspect.isgeneratorfunction(target) or inspect.isasyncgenfunction(target):
        instead = "use `return` instead of `yield`" if handler else "return a list instead"
        raise ContractError(f"{location}: a generator is not supported, because it runs after the call; {instead}.")
    try:
        innermost = read_signature(function)
        returns = _hint(innermost.return_annotation, target)
        calling = calling_of(function, returns_awaitable=_is_awaitable(returns))
    except (TypeError, ValueError) as error:
        raise ContractError(f"{location}: its signature cannot be read ({error}); wrap it in a function.") from error
    signature = calling.signature
    parameters = calling.signature.parameters
    hints = {name: _hint(parameter.annotation, target) for name, parameter in parameters.items()}
    self_name = next((n for n in list(parameters)[:1] if n in ("self", "cls")), None)
    key_name = _only(location, "KEY", [n for n, p in parameters.items() if p.default is KEY])
    for hidden, parameter in innermost.parameters.items():
        if parameter.default is KEY and key_name is None and hidden not in calling.supplied:
            raise ContractError(
                f"{location}: a decorator hides the key. Give its wrapper `**kwargs` or `{hidden}: str = KEY`."
            )
    step_name = _only(location, "Step", [n for n, h in hints.items() if _is_step(h)]) if handler else None
    for name in (key_name, step_name):
        if name is not None and parameters[name].kind is inspect.Parameter.POSITIONAL_ONLY:
            raise ContractError(f"{location}: amends passes {name!r} by keyword, so it cannot be positional-only.")
    if key_name is not None and not handler:
        _require_key_last(location, key_name, parameters)
    recorded = {n: p for n, p in parameters.items() if n not in (self_name, key_name, step_name)}
    marked = set(secret_names(function)) | set(secret_names(target))
    unknown = marked - set(recorded) - set(innermost.parameters)
    if unknown:
        raise ContractError(
            f"{location}: secret({', '.join(map(repr, sorted(unknown)))}) does not name a parameter of this function."
        )
    gone = {n: p for n, p in innermost.parameters.items() if n not in parameters}
    if any(n in marked or is_secret(_hint(p.annotation, target)) for n, p in gone.items()):
        marked |= recorded.keys() - innermost.parameters.keys()  # a wrapper may take the secret under another name
    marked &= set(recorded)
    names = _names_of(target)
    injections = {name: injection_of(hints[name], names) for name in recorded}
    return Shape(
        function=function,
        location=location,
        recorded=recorded,
        hints={name: hints[name] for name in recorded},
        self_name=self_name,
        key_name=key_name,
        step_name=step_name,
        marked=frozenset(marked),
        asynchronous=calling.asynchronous,
        signature=signature,
        returns=_unwrap_awaitable(returns),
        calling=calling,
        injected={name: how for name, how in injections.items() if how is not None and how is not Injection.RECORDED},
        may_be_context=tuple(name for name, how in injections.items() if how is None and hints[name] not in _SCALARS),
        supplied={name: takes_context(hints[name], names) for name, how in injections.items() if how is not None},
    )


def _require_key_last(location: str, key_name: str, parameters: Mapping[str, inspect.Parameter]) -> None:
    """Reject positional parameters after the key. Callers do not see the key, so their values would land in it."""
    positional = [n for n, p in parameters.items() if p.kind in (p.POSITIONAL_OR_KEYWORD, p.VAR_POSITIONAL)]
    if key_name in positional[:-1]:
        raise ContractError(f"{location}: amends passes {key_name!r} by keyword; put it last, after a `*`.")


def _only(location: str, what: str, names: list[str]) -> str | None:
    if len(names) > 1:
        raise ContractError(f"{location}: {', '.join(map(repr, names))} all take the {what}; keep only one.")
    return names[0] if names else None


def _is_awaitable(returns: Any) -> bool:
    origin = typing.get_origin(returns) or returns
    return origin in (Awaitable, Coroutine)


def _unwrap_awaitable(returns: Any) -> Any:
    arguments = typing.get_args(returns)
    return arguments[-1] if typing.get_origin(returns) in (Awaitable, Coroutine) and arguments else returns


def _hint(annotation: Any, target: object) -> Any:
    """Return the annotation as a type, as a string if it cannot be evaluated, or Any if there is none."""
    if annotation is inspect.Parameter.empty:
        return Any
    return evaluated(annotation, _names_of(target))


def _names_of(function: object) -> dict[str, Any]:
    return getattr(function, "__globals__", {})


def _is_step(hint: Any) -> bool:
    return hint is Step or (isinstance(hint, str) and hint.strip("'\"").rpartition(".")[2] == "Step")


def _is_incomplete(adapter: TypeAdapter[Any] | None) -> bool:
    return adapter is not None and not adapter.pydantic_complete


def _adapter(hint: Any) -> TypeAdapter[Any] | None:
    try:
        return _adapter_of(hint)
    except TypeError:  # an unhashable hint
        return None


@functools.lru_cache(maxsize=1_000)
def _adapter_of(hint: Any) -> TypeAdapter[Any] | None:
    if hint is Any or hint is object or isinstance(hint, str):
        return None
    from pydantic import ConfigDict, PydanticUserError, TypeAdapter
    from pydantic.errors import PydanticSchemaGenerationError, PydanticUndefinedAnnotation

    try:
        return TypeAdapter(hint)
    except (PydanticSchemaGenerationError, PydanticUndefinedAnnotation):
        return TypeAdapter(hint, config=ConfigDict(arbitrary_types_allowed=True)) if isinstance(hint, type) else None
    except PydanticUserError:
        return TypeAdapter(hint)
