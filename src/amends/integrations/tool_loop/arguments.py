"""Checks a model's arguments against a tool's function before anything is recorded. No I/O."""

from __future__ import annotations

import copy
import inspect
import json
import sys
from collections.abc import Callable, Mapping
from inspect import Parameter
from types import SimpleNamespace
from typing import Any, NoReturn, get_type_hints

from pydantic import TypeAdapter, ValidationError

from amends.common.annotations import read_signature
from amends.schemas.payload.codec import copy_plain
from amends.schemas.payload.values import is_plain
from amends.tools.contracts.parameters import parameters_of

_PROBLEMS_MAX = 10
_CHARACTERS_MAX = 4_000_000  # more than a model can write, and several times what a ledger record holds


class InvalidCallError(Exception):
    """The model asked for a call that cannot be made. The message tells the model why."""


def parse_arguments(given: object) -> dict[str, Any]:
    """Return the arguments from a JSON text or a mapping. Providers send nothing for a tool without parameters."""
    if given is None or (isinstance(given, str) and not given.strip()):
        return {}
    if isinstance(given, str) and len(given) > _CHARACTERS_MAX:
        raise InvalidCallError(f"its arguments have {len(given)} characters, and the limit is {_CHARACTERS_MAX}")
    if isinstance(given, str):
        try:
            given = json.loads(given, parse_constant=_refuse_constant)
        except (ValueError, RecursionError) as error:
            raise InvalidCallError(f"its arguments are not valid JSON ({error})") from None
    if not isinstance(given, Mapping):
        raise InvalidCallError("its arguments must be a JSON object")
    return dict(given)


def _refuse_constant(name: str) -> NoReturn:
    raise ValueError(f"{name} is not a JSON number")


class Parameters:
    """The parameters of a tool's function. Raises `TypeError` if one of them cannot be given by name."""

    def __init__(self, name: str, function: Callable[..., Any]) -> None:
        every = read_signature(function).parameters.values()
        if unnamed := [each.name for each in every if each.kind is each.POSITIONAL_ONLY and each.default is each.empty]:
            raise TypeError(f"A model gives arguments by name, but {name} takes {unnamed[0]!r} only by position.")
        self._takes_any = any(each.kind is each.VAR_KEYWORD for each in every)
        self._named = {
            each.name: each for each in every if each.kind in (each.POSITIONAL_OR_KEYWORD, each.KEYWORD_ONLY)
        }
        shape = parameters_of(None, function).function
        self._takes_context = {} if shape is None else shape.supplied
        self._types = {name: _build_validator(each, function) for name, each in self._named.items()}

    def check(self, arguments: Mapping[str, Any], supplied: str | None) -> None:
        """Raise `InvalidCallError` unless the function can take `arguments`. amends fills in the one `supplied`."""
        expected = {name: each for name, each in self._named.items() if name != supplied}
        problems = [
            f"{name} is missing"
            for name, each in expected.items()
            if each.default is each.empty and name not in arguments
        ]
        for name, value in arguments.items():
            if name in expected:
                problems += self._find_problems(name, value)
            elif name != supplied and not self._takes_any:
                problems.append(f"{name} is not one of its parameters ({', '.join(expected) or 'it has none'})")
        if problems:
            raise InvalidCallError("; ".join(problems[:_PROBLEMS_MAX]))

    def convert(self, arguments: Mapping[str, Any]) -> dict[str, Any]:
        """Return a copy of checked arguments, in the types that the function's annotations name."""
        return {name: self._convert(name, value) for name, value in arguments.items()}

    def _find_problems(self, name: str, value: Any) -> list[str]:
        try:
            self._convert(name, value)
        except ValidationError as error:  # its own text quotes the value, which may be long or secret
            return [f"{'.'.join(map(str, (name, *each['loc'])))}: {each['msg']}" for each in error.errors()]
        except Exception as error:  # from a validator of the user's, which pydantic passes on
            return [f"{name} is invalid ({type(error).__name__})"]
        return []

    def _convert(self, name: str, value: Any) -> Any:
        if self._takes_context.get(name):
            return value  # a test supplies it in the framework's place
        # A tool may change it, and the original is part of the user's messages.
        value = copy_plain(value) if is_plain(value) else copy.deepcopy(value)
        validator = self._types.get(name)
        if validator is None or (value is None and self._named[name].default is None):
            return value
        return validator.validate_python(value)


def _build_validator(parameter: Parameter, function: Callable[..., Any]) -> TypeAdapter[Any] | None:
    """Return the validator of a parameter, or None if it has no annotation that pydantic can check."""
    if parameter.annotation is parameter.empty:
        return None
    inner = inspect.unwrap(getattr(function, "func", function))
    module = sys.modules.get(getattr(inner, "__module__", ""))
    names = getattr(inner, "__globals__", None) or getattr(module, "__dict__", {})
    holder = SimpleNamespace(__annotations__={"value": parameter.annotation})
    try:
        validator = TypeAdapter[Any](get_type_hints(holder, names, include_extras=True)["value"])
    except Exception:  # an annotation is arbitrary code, and may name what is imported only for type checkers
        return None
    return validator if validator.pydantic_complete else None
