"""Identify secret arguments and remove their values from messages.

An argument is secret if `@secret` names it, its annotation contains `Secret`, or it is a pydantic `SecretStr` or
`SecretBytes`. The ledger records only its digest. An exception message may still quote the value, so this module also
lists the forms in which it can appear (plain, quoted or URL-encoded) and redacts them.

`@secret("password")` goes below the tool's decorator. The digest is slow to compute, and a compensator cannot re-send
the call. If an undo needs a secret, name it whole, as in `arguments={"token": "input.token"}`, and it is also stored
encrypted.

A `Secret` field makes its whole model or dataclass secret, whereas a `SecretStr` field hides only itself. The repr of
an opaque object is never recorded, but its digest is fast to compute, so it does not protect a guessable password.
Results are recorded as they are, except for the fields that `credentials` hides by their names. That includes every
field of an ORM row or API object that is a dict, a dataclass or a pydantic model.

A call with a secret may store it in any form, so its after-image is recorded as a digest, and an incident omits the
current value. Its before-image is recorded as it is, because the undo writes it back.
"""

from __future__ import annotations

import dataclasses
import functools
import hashlib
import inspect
import json
import re
import typing
from collections.abc import Callable, Collection, Hashable, Iterable, Iterator, Mapping
from typing import Annotated, Any, cast

from amends.common.annotations import read_annotations
from amends.schemas.payload.codec import canonical, former_form, opaque_in
from amends.schemas.payload.placeholders import is_marked_secret
from amends.schemas.payload.values import DEPTH_MAX, fields_of
from amends.tools.arguments.pydantic_types import is_model, is_model_class, is_root_model, secret_classes
from amends.tools.arguments.type_hints import evaluated
from amends.tools.errors import ContractError

_RESERVED = re.compile(rb"[^A-Za-z0-9._~-]")  # RFC 3986, 2.3


def percent_encoded(data: bytes) -> str:
    """Percent-encode all but the unreserved characters, including "/". Pure modules may not import `urllib`."""
    return _RESERVED.sub(lambda found: b"%%%02X" % ord(found[0]), data).decode()


AnyCallable = Callable[..., Any]
_SECRET_ROUNDS = 10_000  # about 3 ms, to slow down dictionary attacks on a recorded digest
_SHORT_MAX = 3
_ITEMS_DEPTH_MAX = 3  # a container may hold itself
_WORD_MIN = 12  # a word of this length within a secret is redacted on its own, such as the token after "Bearer"


class Secret:
    """Marks an argument as secret: `password: Annotated[str, Secret]`. The ledger records a digest of it."""


def secret[F: AnyCallable](*names: str) -> Callable[[F], F]:
    """Mark the named arguments as secret. Put this decorator below the tool's decorator.

    The ledger records a digest of each secret. A secret that the undo needs is also recorded in encrypted form.

    Raises:
        ContractError: It is above the tool's decorator, where it would have no effect.
    """

    def mark(function: F) -> F:
        declared_at = getattr(getattr(function, "tool", None), "location", None)
        if declared_at is not None:
            raise ContractError(
                f"{declared_at}: put @secret below the tool's decorator; above it, the arguments would not be hidden."
            )
        function.__dict__["__amends_secret__"] = (*secret_names(function), *names)
        return function

    return mark


def secret_names(function: object) -> tuple[str, ...]:
    """Return the argument names that `@secret` marked on `function`."""
    return cast("tuple[str, ...]", getattr(function, "__amends_secret__", ()))


def revealed(value: object) -> object:
    """Return the value inside a pydantic secret, or any other value unchanged."""
    reveal = getattr(value, "get_secret_value", None)
    return reveal() if callable(reveal) else value


def digest_secret(tool_name: str, name: str, value: object) -> str:
    """Return the slow digest of a tool's argument."""
    salt = f"amends\n{tool_name}\n{name}".encode(errors="replace")
    return hashlib.pbkdf2_hmac("sha256", canonical(former_form(revealed(value))), salt, _SECRET_ROUNDS).hex()


def has_secret(recorded: Mapping[str, Any]) -> bool:
    """Return whether a call's recorded arguments leave out a secret."""
    has_masked_field = any(each.type.startswith("pydantic.types.Secret") for each in opaque_in(recorded))
    return has_masked_field or any(map(is_marked_secret, recorded.values()))


def redact_secrets(secrets: Iterable[str], message: str) -> str:
    """Return `message` with the secrets redacted. Very short secrets are redacted only as whole words."""
    found = sorted((text for text in tuple(secrets) if text and text in message), key=len, reverse=True)
    patterns = (re.escape(text) if len(text) > _SHORT_MAX else rf"(?<!\w){re.escape(text)}(?!\w)" for text in found)
    return re.sub("|".join(patterns), "(secret)", message) if found else message


def redact_truncated_secret(secrets: Collection[str], message: str) -> str:
    """Redact the start of a secret at the end of a message that may have been truncated inside it."""
    for at in range(len(message) - _SHORT_MAX):
        if any(text.startswith(message[at:]) for text in secrets):
            return f"{message[:at]}(secret)"
    return message


def unmasked(value: object, within: tuple[int, ...] = ()) -> object:
    """Return a value with its pydantic secrets revealed and its models converted to dicts.

    A cyclic or too deeply nested part is replaced by an opaque object.
    """
    value = revealed(value.root if is_root_model(value) else value)
    if id(value) in within or len(within) >= DEPTH_MAX:
        return object()
    fields = fields_of(value) or value
    within = (*within, id(value))
    if isinstance(fields, Mapping):
        return {name: unmasked(item, within) for name, item in cast("Mapping[object, object]", fields).items()}
    if isinstance(value, list | tuple | set | frozenset):
        return [unmasked(item, within) for item in cast("Iterable[object]", value)]
    return value


def secret_strings(value: object, within: tuple[int, ...] = (), *, whole: bool = True) -> Iterator[str]:
    """Yield the strings to redact for a value, including their quoted and URL-encoded forms.

    With `whole`, everything in the value is secret. Otherwise only its pydantic secrets are.
    """
    whole = whole or isinstance(value, secret_classes())
    value = revealed(value)
    parts = _parts_of(value)
    if parts is not None:
        for part in () if id(value) in within else parts:
            yield from secret_strings(part, (*within, id(value)), whole=whole)
    elif whole and isinstance(value, bytes):
        yield from filter(None, (repr(value)[2:-1], *_spellings(value.decode("utf-8", "replace"))))
    elif whole and value is not None:
        yield from filter(None, _spellings(str(value)))


def _parts_of(value: object) -> Iterable[object] | None:
    if isinstance(value, Mapping):
        return cast("Mapping[object, object]", value).values()
    if isinstance(value, list | tuple | set | frozenset):
        return cast("Iterable[object]", value)
    if is_model(value):
        return [*vars(value).values(), *(value.model_extra or {}).values()]
    if dataclasses.is_dataclass(value):
        return [getattr(value, field.name, None) for field in dataclasses.fields(value)]
    return None


def _spellings(text: str) -> set[str]:
    in_url = percent_encoded(text.encode("utf-8", "replace"))
    in_form = in_url.replace("%20", "+")
    quoted = (repr(text)[1:-1], json.dumps(text)[1:-1])
    words = (word for word in text.split() if len(word) >= _WORD_MIN)
    return {
        text,
        text.strip(),
        *words,
        *quoted,
        in_url,
        in_form,
        *(url.replace("%2F", "/") for url in (in_url, in_form)),
    }


def is_secret(hint: Any) -> bool:
    """Return whether an argument of this type is secret as a whole.

    It is if it is a pydantic secret, or if it or any of its fields is marked `Secret`. A field that is a pydantic
    secret hides only itself, and the rest of its model is recorded.
    """
    return any(_is_mark(part) or (_is_mask(part) and not is_field) for part, is_field in _types_in(hint, set()))


def has_marked_class(value: object, depth: int = 0) -> bool:
    """Return whether a value, or an item in it, is of a class with a `Secret` field."""
    if isinstance(value, Mapping | list | tuple | set | frozenset) and depth < _ITEMS_DEPTH_MAX:
        return any(has_marked_class(item, depth + 1) for item in _parts_of(value) or ())
    return _has_marked_field(cast("Hashable", type(value)))


@functools.lru_cache(maxsize=1_000)
def _has_marked_field(kind: Hashable) -> bool:
    return any(_is_mark(part) for part, _ in _types_in(kind, set()))


def holds_masked(hint: Any) -> bool:
    """Return whether a value of this type may contain a pydantic secret."""
    return any(_is_mask(part) for part, _ in _types_in(hint, set()))


def _is_mark(part: Any) -> bool:
    if isinstance(part, str):  # an unresolved annotation: hiding too much is safer than recording a secret
        return re.search(r"\bSecret\b", part) is not None
    return part is Secret or isinstance(part, Secret)


def _is_mask(part: Any) -> bool:
    return "Secret" in part if isinstance(part, str) else any(part is kind for kind in secret_classes())


def _types_in(hint: Any, seen: set[int], *, is_field: bool = False) -> Iterator[tuple[Any, bool]]:
    """Yield a type and all the types and markers within it, each with whether it belongs to a field."""
    yield hint.__forward_arg__ if isinstance(hint, typing.ForwardRef) else hint, is_field
    origin = typing.get_origin(hint)
    if origin is None and id(hint) not in seen:
        parts = _made_of(hint)
        is_field = is_field or isinstance(hint, type)
        seen.update([id(hint)] if parts else [])
    else:  # strings in a Literal or an Annotated are values, not forward references
        has_words = origin in (typing.Literal, Annotated)
        parts = [part for part in (origin, *typing.get_args(hint)) if not (has_words and isinstance(part, str))]
    for part in parts:
        yield from _types_in(part, seen, is_field=is_field) if part is not None else ()


def _made_of(hint: Any) -> list[Any]:
    """Return the types of a class's fields, or the target of a type alias."""
    try:
        if not isinstance(hint, type):
            return [getattr(hint, name) for name in ("__value__", "__supertype__") if hasattr(hint, name)]
        if is_model_class(hint):
            return [field.rebuild_annotation() for field in hint.model_fields.values()]
        return [
            evaluated(annotation, getattr(inspect.getmodule(base), "__dict__", {}))
            for base in hint.__mro__
            for annotation in read_annotations(base).values()
        ]
    except (NameError, ValueError):  # a type alias may use names that exist only for type checkers
        return []
