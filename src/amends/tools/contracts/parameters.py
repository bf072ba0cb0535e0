"""Describe the parameters of a framework's tool as a `Shape`, so that it is validated like a decorated function."""

from __future__ import annotations

import difflib
from collections.abc import Mapping, Sequence
from inspect import Parameter, Signature
from typing import Any, NoReturn

from amends.schemas._record import Record, field
from amends.tools.arguments.expressions import paths_read
from amends.tools.definition.expression_checks import find_resource_error
from amends.tools.definition.signature import AnyCallable, Shape, inspect_callable
from amends.tools.definition.wrappers import Calling
from amends.tools.errors import CannotResend, ContractError


class Parameters(Record):
    """What is known about the parameters of a tool."""

    names: tuple[str, ...] = ()
    is_open: bool = True  # The tool may take other arguments too, so no name can be ruled out.
    defaults: Mapping[str, Any] = field(default_factory=dict)
    function: Shape | None = None


class _AnyName(dict[str, Parameter]):
    """The parameters of a tool that may take any argument."""

    def __contains__(self, name: object) -> bool:
        return True


def parameters_of(schema: Mapping[str, Any] | None, function: AnyCallable | None) -> Parameters:
    """Read a tool's parameters from its JSON schema or, without one, from its function."""
    try:
        shape = None if function is None else inspect_callable(function)
    except ContractError:  # such as a generator, which the framework knows how to call
        shape = None
    properties = None if schema is None else schema.get("properties")
    if schema is not None and isinstance(properties, Mapping):
        is_open = schema.get("additionalProperties", False) is not False or "patternProperties" in schema
        described = {name: each for name, each in properties.items() if isinstance(each, Mapping)}
        defaults = {name: each["default"] for name, each in described.items() if "default" in each}
        return Parameters(tuple(properties), is_open, defaults, shape)
    if shape is None or schema is not None:
        return Parameters(function=shape)
    names = tuple(name for name in shape.recorded if name not in shape.variable and name not in shape.injected)
    return Parameters(names, shape.takes_any_keyword, function=shape)


def build_shape(
    name: str, location: str, parameters: Parameters, key_argument: str | None, secrets: Sequence[str]
) -> Shape:
    """Return the shape of a tool, without its key argument.

    Raises:
        ContractError: The tool lacks the key argument or one of the secrets.
    """
    function = parameters.function
    named = [("secrets", each) for each in secrets] + ([("key_argument", key_argument)] if key_argument else [])
    for option, argument in named:
        if argument not in parameters.names and not parameters.is_open:
            raise _no_argument(f"{location}: {option}", name, argument, parameters.names)
    supplied = {} if function is None else function.supplied
    # An argument may be called `from` or `dry-run`, which `Parameter` does not accept as its own name.
    recorded = {
        each: Parameter(f"argument_{at}", Parameter.KEYWORD_ONLY, default=None)
        for at, each in enumerate((*parameters.names, *supplied))
        if each != key_argument
    }
    return Shape(
        function=_not_here,
        location=location,
        recorded=_AnyName(recorded) if parameters.is_open else recorded,
        hints={},
        self_name=None,
        key_name=key_argument,
        step_name=None,
        marked=frozenset(secrets).union(() if function is None else function.secrets | function.masking),
        asynchronous=True,  # so that its capture and preflight may be of either kind
        signature=Signature(),
        returns=Any,
        calling=Calling(Signature(), asynchronous=True),
        injected={} if function is None else function.injected,
        may_be_context=(),
        supplied=supplied,
    )


def check_resource(where: str, text: str, name: str, shape: Shape | None) -> None:
    """Raise ContractError if an expression in `resources` is invalid or reads an argument that the tool lacks."""
    if wrong := find_resource_error(text):
        raise ContractError(f"{where}: {wrong}")
    for path in paths_read(text):
        if shape is not None and len(path) > 1 and path[1] not in shape.recorded:
            raise _no_argument(where, name, path[1], tuple(shape.recorded))


def _no_argument(where: str, name: str, argument: str, known: Sequence[str]) -> ContractError:
    near = difflib.get_close_matches(argument, known, 1)
    hint = f"did you mean {near[0]!r}?" if near else f"use one of: {', '.join(known) or '(none)'}."
    return ContractError(f"{where}: {name} has no argument {argument!r}; {hint}")


def _not_here(*_: object, **__: object) -> NoReturn:
    raise CannotResend("Only the agent's framework can call this tool.")
