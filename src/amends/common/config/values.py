"""Convert the text of a setting to what its field takes, and give each Kafka client option one name."""

from __future__ import annotations

import json
import types
from collections.abc import Callable, Iterator, Mapping, Sequence
from typing import Any, Union, get_args, get_origin

from pydantic import BaseModel

from amends.common.config.secret_files import ENDING, is_secret
from amends.common.errors import SettingsWrong
from amends.schemas.inputs.settings_file import split_list

_MAY_BE_EMPTY = ("redis_url", "scheme")
"""Settings for which an empty value has a meaning: no idempotency registry, and a token without a scheme."""


def is_unset(path: Sequence[str], text: str) -> bool:
    """Return whether a variable counts as not set. Compose passes a variable that it has no value for as empty."""
    return not text.strip("\r\n" if is_secret(path[-1]) else None) and path[-1] not in _MAY_BE_EMPTY


def parse_value(model: type[BaseModel], path: Sequence[str], text: str) -> Any:
    """Parse a list or a table if the field takes one. Other text is trimmed, but a secret keeps its spaces."""
    annotation = _annotation(model, path)
    kind = get_origin(annotation) or annotation
    if kind in (tuple, list, set, frozenset):
        # A generated token secret may be wrapped over several lines.
        return split_list(text, by_line=path[-1] != "token_secrets")
    if kind is dict or _is_model(kind):
        try:
            return json.loads(text, object_pairs_hook=_without_duplicates)
        except (json.JSONDecodeError, RecursionError):
            return text
    is_kept = "Secret" in str(annotation) or (is_secret(path[-1]) and not path[-1].endswith(ENDING))
    if is_kept:
        return text.removesuffix("\r")  # a shell leaves it there when it loads a file with Windows line ends
    return text.strip()


def with_plain_options(
    model: type[BaseModel], given: Mapping[str, Any], display_name: Callable[..., str]
) -> dict[str, Any]:
    """Return `given` with each client option at the top level, under its dotted name.

    An option has several spellings. With one name, the source that takes precedence wins however it spells the option.

    Raises:
        SettingsWrong: `given` sets an option twice.
    """
    if "options" not in model.model_fields:
        return dict(given)
    found: dict[str, Any] = {}
    for key, value in given.items():
        if key in model.model_fields and not (key == "options" and isinstance(value, Mapping)):
            found[key] = value
            continue
        for path, item in leaves({key: value}):
            name = ".".join(path[1:] if key == "options" else path).replace("_", ".")
            if name in found:
                raise SettingsWrong(f"{display_name(*path)}: the option {name} is given twice; remove one")
            if name in model.model_fields:  # not a client option, so leave it where the model rejects it
                found.setdefault("options", {})[name] = item
            else:
                found[name] = item
    return found


def leaves(values: Mapping[str, Any], above: tuple[str, ...] = ()) -> Iterator[tuple[tuple[str, ...], Any]]:
    """Yield the path and the value of everything in nested mappings that is not a mapping."""
    for name, value in values.items():
        if isinstance(value, Mapping):
            yield from leaves(value, (*above, name))
        else:
            yield (*above, name), value


def _without_duplicates(pairs: list[tuple[str, Any]]) -> dict[str, Any]:
    names = [name for name, _ in pairs]
    for name in names:
        if names.count(name) > 1:
            raise SettingsWrong(f"the key {name!r} is given twice in the JSON of a setting; remove one")
    return dict(pairs)


def _annotation(model: type[BaseModel], path: Sequence[str]) -> Any:
    """Return the type of the setting at `path`, without `| None`, or None if there is no such setting."""
    annotation: Any = model
    for name in path:
        if _is_model(annotation) and name in annotation.model_fields:
            annotation = annotation.model_fields[name].annotation
        elif get_origin(annotation) is dict:
            annotation = get_args(annotation)[1]
        else:
            return None
        if get_origin(annotation) in (Union, types.UnionType):
            annotation = get_args(annotation)[0]
    return annotation


def _is_model(annotation: Any) -> bool:
    return get_origin(annotation) is None and isinstance(annotation, type) and issubclass(annotation, BaseModel)
