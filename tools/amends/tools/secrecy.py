"""Secret arguments: which they are, and what of them must not show up anywhere."""

from __future__ import annotations

import dataclasses
import json
import re
import typing
from collections.abc import Callable, Iterable, Iterator, Mapping
from typing import Annotated, Any, cast

from pydantic import BaseModel, SecretBytes, SecretStr

from amends.tools.errors import ContractError

AnyCallable = Callable[..., Any]
_RESERVED = re.compile(rb"[^\w.~-]")  # what a URL spells with a percent sign: RFC 3986, 2.3


class Secret:
    """Mark of a secret argument: `password: Annotated[str, Secret]`. Recorded as a digest, never as itself."""


F = typing.TypeVar("F", bound=AnyCallable)


def secret(*names: str) -> Callable[[F], F]:
    """Mark arguments as secret, below the tool's decorator: recorded as digests, so an undo can't read them.

    Raises:
        ContractError: it stands above that decorator, which would record them as they are.
    """

    def mark(function: F) -> F:
        declared_at = getattr(getattr(function, "tool", None), "location", None)
        if declared_at is not None:
            raise ContractError(f"{declared_at}: put @secret below the tool's decorator; above it, it hides nothing.")
        function.__dict__["__amends_secret__"] = (*secret_names(function), *names)
        return function

    return mark


def secret_names(function: object) -> tuple[str, ...]:
    """Return the names `secret` marked on `function`."""
    return cast("tuple[str, ...]", getattr(function, "__amends_secret__", ()))


def revealed(value: object) -> object:
    """Return what a masked secret of pydantic holds; anything else as it is."""
    reveal = getattr(value, "get_secret_value", None)
    return reveal() if callable(reveal) else value


def texts_of(value: object, within: tuple[int, ...] = ()) -> Iterator[str]:
    """Yield the texts in a secret value that must not show up elsewhere, also as messages and URLs spell them."""
    value = revealed(value)
    parts = _parts_of(value)
    if parts is not None:
        for part in () if id(value) in within else parts:
            yield from texts_of(part, (*within, id(value)))
    elif isinstance(value, bytes):
        yield from filter(None, (repr(value)[2:-1], *_spellings(value.decode("utf-8", "replace"))))
    elif value is not None:
        yield from filter(None, _spellings(str(value)))


def _parts_of(value: object) -> Iterable[object] | None:
    if isinstance(value, Mapping):
        return cast("Mapping[object, object]", value).values()
    if isinstance(value, list | tuple | set | frozenset):
        return cast("Iterable[object]", value)
    if isinstance(value, BaseModel):
        return vars(value).values()
    if dataclasses.is_dataclass(value):
        return [getattr(value, field.name, None) for field in dataclasses.fields(value)]
    return None


def _spellings(text: str) -> set[str]:
    in_url = _RESERVED.sub(lambda found: b"%%%02X" % ord(found[0]), text.encode("utf-8", "replace")).decode()
    return {text, text.strip(), repr(text)[1:-1], json.dumps(text)[1:-1], in_url, in_url.replace("%20", "+")}


def is_secret(hint: Any) -> bool:
    """Whether an argument of this type is a secret as a whole: it is marked, or any field in it is."""
    return _holds_secret(hint, set(), is_field=False)


def _holds_secret(hint: Any, seen: set[int], *, is_field: bool) -> bool:
    """A field that pydantic masks hides itself, and the rest of its model is recorded."""
    if isinstance(hint, typing.ForwardRef):
        hint = hint.__forward_arg__
    if isinstance(hint, str):  # not understood: rather a digest too many than a secret on the ledger
        return re.search(r"\bSecret\b" if is_field else "Secret", hint) is not None
    if hint in (SecretStr, SecretBytes):
        return not is_field
    origin, parts = typing.get_origin(hint), typing.get_args(hint)
    if origin is Annotated:
        is_marked = any(mark is Secret or isinstance(mark, Secret) for mark in parts[1:])
        return is_marked or _holds_secret(parts[0], seen, is_field=is_field)
    if origin is typing.Literal:
        return False
    if origin is not None:
        return any(_holds_secret(part, seen, is_field=is_field) for part in (origin, *parts))
    if id(hint) in seen:
        return False
    seen.add(id(hint))
    return any(_holds_secret(part, seen, is_field=is_field or isinstance(hint, type)) for part in _made_of(hint))


def _made_of(hint: Any) -> list[Any]:
    """Return the types of a class's fields, or the one that an alias stands for."""
    try:
        if isinstance(hint, type):
            return list(typing.get_type_hints(hint, include_extras=True).values())
        return [getattr(hint, name) for name in ("__value__", "__supertype__") if hasattr(hint, name)]
    except Exception:  # annotations are arbitrary code: those that can't be evaluated are judged as they are written
        bases = getattr(hint, "__mro__", ())
        return [written for base in bases for written in vars(base).get("__annotations__", {}).values()]
