"""Declare a contract for a tool by its name or by a pattern, without touching its code.

A declaration is checked twice: on its own when it is made, and against the parameters of each tool that it matches.
"""

from __future__ import annotations

import functools
import inspect
from collections.abc import Callable, Mapping, Sequence
from typing import Any, Literal, Unpack, cast, overload

from amends.schemas._record import Record
from amends.schemas.contract import Effect
from amends.tools.contracts.foreign_tool import ForeignTool, default_lane, read_by_interceptor
from amends.tools.contracts.parameters import Parameters, build_shape, check_resource
from amends.tools.contracts.patterns import is_pattern
from amends.tools.contracts.request_contract import (
    KEY_ARGUMENT,
    REQUEST_PARAMETERS,
    RequestContract,
    parse_request_contract,
)
from amends.tools.decorators import HANDLER_DECORATORS, AnyPreflight, AnyProbe, AnyVerify
from amends.tools.definition.agent_rules import parse_agent_rules
from amends.tools.definition.declared import remember_contract
from amends.tools.definition.handlers import Handler, Role
from amends.tools.definition.options import (
    CaptureOptions,
    ProbeOptions,
    ToolOptions,
    UndoOptions,
    build_contract,
    parse_end_of_run,
)
from amends.tools.definition.signature import AnyCallable, inspect_callable
from amends.tools.errors import ContractError
from amends.tools.overrides.checks import parse_checks
from amends.tools.overrides.from_data import parse_effect

EffectName = Literal["reversible", "compensable", "irreversible", "read_only", "none", "unclassified"]

ARGUMENT_OPTIONS = ("key_argument", "secrets", "request")
"""The options that say what a decorated function says in its signature."""


class _DeclaredHandler(Record):
    decorator: str
    function: AnyCallable
    options: Mapping[str, Any]
    named_at: str  # the line of the file that names it, if any


class ToolContract:
    """The contract of the tools that have a name or match a pattern, as `contract` returns it.

    Its methods declare handlers exactly like those of a decorated tool.
    """

    def __init__(self, name: str, effect: Effect, options: Mapping[str, Any], location: str) -> None:
        self._name = name
        self._effect = effect
        self._options = dict(options)
        self._location = location
        self._handlers: list[_DeclaredHandler] = []
        self._tool = build_tool(self, name, Parameters())

    def __repr__(self) -> str:
        return f"<contract {self._name} ({self._effect}) at {self._location}>"

    @property
    def tool(self) -> ForeignTool:
        """The declaration under its own name or pattern, as a compensator loads it."""
        return self._tool

    def undo[F: AnyCallable](self, *misplaced: object, **options: Unpack[UndoOptions]) -> Callable[[F], F]:
        """Declare the handler that undoes the call. `arguments` maps its parameters to JMESPath expressions."""
        HANDLER_DECORATORS["undo"](self._tool, *misplaced)  # rejects a use without parentheses
        return cast("Callable[[F], F]", self._declare("undo", None, options))

    @overload
    def probe[F: AnyProbe](self, handler: F, /) -> F: ...
    @overload
    def probe[F: AnyProbe](self, /, **options: Unpack[ProbeOptions]) -> Callable[[F], F]: ...
    def probe(self, handler: AnyCallable | None = None, /, **options: Any) -> Any:
        """Declare the handler that finds out whether the call took effect. It receives the `Step`."""
        return self._declare("probe", handler, options)

    @overload
    def verify[F: AnyVerify](self, handler: F, /) -> F: ...
    @overload
    def verify[F: AnyVerify](self, /, *, guards: bool) -> Callable[[F], F]: ...
    def verify(self, handler: AnyCallable | None = None, /, **options: Any) -> Any:
        """Declare the handler that checks whether the undo took effect. It can take any of the undo's arguments."""
        return self._declare("verify", handler, options)

    @overload
    def capture[F: AnyCallable](self, handler: F, /) -> F: ...
    @overload
    def capture[F: AnyCallable](self, /, **options: Unpack[CaptureOptions]) -> Callable[[F], F]: ...
    def capture(self, handler: AnyCallable | None = None, /, **options: Any) -> Any:
        """Declare the handler that reads the value the call is about to overwrite. It can take the call's arguments."""
        return self._declare("capture", handler, options)

    @overload
    def restore[F: AnyCallable](self, handler: F, /) -> F: ...
    @overload
    def restore[F: AnyCallable](self, /, **options: Unpack[UndoOptions]) -> Callable[[F], F]: ...
    def restore(self, handler: AnyCallable | None = None, /, **options: Any) -> Any:
        """Declare an undo that restores the before-image, provided that the value is still what the call wrote."""
        return self._declare("restore", handler, options)

    def preflight[F: AnyPreflight](self, handler: F, /) -> F:
        """Declare a check that runs before each new call and returns None, or a reason to reject the call."""
        return cast("F", self._declare("preflight", handler, {}))

    def _declare(
        self, decorator: str, function: AnyCallable | None, options: Mapping[str, Any], named_at: str = ""
    ) -> Any:
        if function is None:
            return functools.partial(self._declare, decorator, options=options)
        if decorator in ("undo", "restore"):
            options = {"lane": default_lane(self._name), **options}
        handler = _DeclaredHandler(decorator, function, options, named_at)
        _attach(self._tool, handler)
        self._handlers.append(handler)
        return function


def contract(
    name: str,
    *,
    effect: EffectName,
    key_argument: str | None = None,
    secrets: Sequence[str] = (),
    request: Mapping[str, Any] | None = None,
    **options: Unpack[ToolOptions],
) -> ToolContract:
    """Declare the contract of a tool whose code is not yours. Pass the module that declares it as one of `contracts`.

    Args:
        name: The tool's name as the model sees it, or a pattern with `*`, `?` or `[abc]`.
        effect: The effect class, by the name of its decorator. "none" is another name for "read_only". It also suits a
            tool that only calls declared tools, protected agents and intercepted services, which record themselves.
        key_argument: The tool's argument that takes an idempotency key. amends sets it, whatever the model passed, and
            neither records nor compares it.
        secrets: The tool's arguments that are recorded only as digests.
        request: The HTTP requests that the contract describes, for `intercept`: their `method`, `url` and so on.
        options: The options of the decorators.

    Raises:
        ContractError: The declaration is invalid.
    """
    frame = inspect.currentframe()
    caller = None if frame is None else frame.f_back
    location = "<unknown>" if caller is None else f"{caller.f_code.co_filename}:{caller.f_lineno}"
    given = {"key_argument": key_argument, "secrets": secrets, "request": request, **options}
    declared = ToolContract(name, parse_effect(f"{location}: {name}", effect), given, location)
    remember_contract((name, location), declared)
    return declared


def build_tool(
    declared: ToolContract, name: str, parameters: Parameters, overrides: Mapping[str, Any] | None = None
) -> ForeignTool:
    """Apply a declaration to the tool `name`, with some options replaced. Raises ContractError."""
    location = declared._location
    options = {**declared._options, **(overrides or {})}
    key_argument, secrets = parse_argument_options(f"{location}: {name!r}", options)
    request = _parse_request(location, name, options)
    if request is not None:
        parameters = REQUEST_PARAMETERS
        key_argument = KEY_ARGUMENT if request.key_header else None
        options.setdefault("duplicates", "allow")  # equal requests are separate effects
    if key_argument is None and parameters.function is not None and parameters.function.key_name in parameters.names:
        key_argument = parameters.function.key_name
    if key_argument is None and options.get("idempotency") == "key":
        raise no_key_argument(location, name, request)
    shape = build_shape(name, location, parameters, key_argument, secrets)
    given = cast("ToolOptions", {option: value for option, value in options.items() if option not in ARGUMENT_OPTIONS})
    terms = build_contract(declared._effect, name, shape, given)
    for text in terms.resources:
        check_resource(f"{location}: resources", text, name, shape)
    tool = ForeignTool(shape, terms, given.get("refused_by", ()), declared_as=declared._name, parameters=parameters)
    tool.optional, tool.alternatives = parse_end_of_run(f"{location}: {name!r}", given)
    tool.rules = parse_agent_rules(f"{location}: {name!r}", options, declared._effect)
    tool.checks = parse_checks(f"{location}: {name}", given.get("checks"), shape)
    tool.request = request
    if request is not None and request.capture is not None:
        tool.capture = Handler(name, Role.CAPTURE, inspect_callable(read_by_interceptor))
    for handler in declared._handlers:
        _attach(tool, handler)
    return tool


def _parse_request(location: str, name: str, options: Mapping[str, Any]) -> RequestContract | None:
    if options.get("request") is None:
        return None
    if is_pattern(name):
        raise ContractError(f"{location}: {name!r} is a pattern, but a contract with `request` needs a plain name.")
    if options.get("key_argument"):
        raise ContractError(f"{location}: {name} is a request, so set `request.key_header` instead of `key_argument`.")
    return parse_request_contract(f"{location}: {name}.request", options["request"])


def no_key_argument(location: str, name: str, request: RequestContract | None = None) -> ContractError:
    """Return the error for a contract that relies on a key but does not say how to pass it."""
    if request is not None:
        return ContractError(f'{location}: the idempotency of {name} is "key", so set `request.key_header`.')
    return ContractError(
        f'{location}: the idempotency of {name} is "key", but amends does not know how to pass one. Set `key_argument` '
        "to the name of the tool's argument that takes the key."
    )


def parse_argument_options(where: str, options: Mapping[str, Any]) -> tuple[str | None, tuple[str, ...]]:
    """Validate and return `key_argument` and `secrets`."""
    key_argument = options.get("key_argument")
    secrets = options.get("secrets", ())
    if key_argument is not None and not (isinstance(key_argument, str) and key_argument):
        raise ContractError(f"{where}: key_argument={key_argument!r} must be the name of one of the tool's arguments.")
    if not isinstance(secrets, list | tuple) or not all(isinstance(each, str) for each in secrets):
        raise ContractError(f'{where}: secrets must be a list of the names of arguments, such as ["password"].')
    return key_argument, tuple(secrets)


def add_named_handler(
    declared: ToolContract, decorator: str, function: AnyCallable, options: Mapping[str, Any], location: str
) -> None:
    """Declare a handler that a file names. Errors about it give `location`, the line in that file."""
    declared._declare(decorator, function, options, location)


def _attach(tool: ForeignTool, handler: _DeclaredHandler) -> None:
    function = handler.function
    decorate = HANDLER_DECORATORS[handler.decorator]
    if handler.decorator == "capture" and tool.has_only_request_capture:
        tool.capture = None
    try:
        if handler.decorator == "undo":
            decorate(tool, **handler.options)(function)
        else:
            decorate(tool, function, **handler.options)
    except ContractError as error:
        if not handler.named_at:
            raise
        raise ContractError(f"{handler.named_at}: {handler.decorator} of {tool.name}: {error.message}") from None
