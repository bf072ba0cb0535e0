"""A call of a user's function, in the form that `Activity` and `Activities.run` take."""

from __future__ import annotations

import functools
from collections.abc import Callable, Mapping, Sequence
from types import MethodType
from typing import Any

from amends.common.annotations import read_signature
from amends.integrations.durable.arguments import name_arguments, split_arguments


class NamedCall:
    """A function and its arguments by name.

    Attributes:
        function: The function, without any `functools.partial` around it. A method is bound to its receiver.
        arguments: The arguments by parameter name, including those of a partial.
    """

    def __init__(self, function: Callable[..., Any], args: Sequence[Any], kwargs: Mapping[str, Any]) -> None:
        while isinstance(function, functools.partial):
            args = (*function.args, *args)
            kwargs = {**function.keywords, **kwargs}
            function = function.func
        try:
            first = next(iter(read_signature(function).parameters), None)
        except ValueError:  # some built-in functions, such as `time.time`, have no signature
            function = _with_signature(function)
            first = None
        if args and first in ("self", "cls"):
            function = MethodType(function, args[0])
            args = args[1:]
        self.function = function
        self.arguments = name_arguments(function, args, kwargs)

    def invoke(self, arguments: Mapping[str, Any]) -> Any:
        """Call the function with `arguments`, which may include a key."""
        args, kwargs = split_arguments(self.function, arguments)
        return self.function(*args, **kwargs)


def _with_signature(function: Callable[..., Any]) -> Callable[..., Any]:
    return lambda *args, **kwargs: function(*args, **kwargs)  # noqa: PLW0108
