"""Record which fields of a call's pydantic models were not set, so that a re-send can restore that state.

A model is recorded with all its fields, so all of them count as set when it is rebuilt. A PATCH that is re-sent with
`exclude_unset=True` would then overwrite fields that the first request left alone.

Id objects and arrays are recorded as text and lists. Their classes are noted here too, so that a call is re-sent only
if its annotations rebuild them.
"""

from __future__ import annotations

import dataclasses
import json
from collections import deque
from collections.abc import Iterator, Mapping, Set

from amends.schemas.payload.codec import DEPTH_MAX, canonical
from amends.schemas.payload.stand_ins import id_text, is_array_class
from amends.schemas.payload.values import fields_of
from amends.tools.arguments.pydantic_types import is_model


def encode_unset_fields(arguments: Mapping[str, object]) -> str:
    """Return JSON lists, or "" if all are empty: each model's unset fields in traversal order, then the classes."""
    found = list(_objects(arguments, ()))
    names = [sorted(type(it).model_fields.keys() - it.model_fields_set) for it in found if is_model(it)]
    if classes := {type(it).__name__ for it in found if not is_model(it)}:
        names.append(sorted(classes))
    return json.dumps(names, separators=(",", ":")) if any(names) else ""


def restore_unset_fields(arguments: Mapping[str, object], unset: str) -> bool:
    """Mark the recorded fields of rebuilt models as unset. Return False if the models do not match the record."""
    models = [it for it in _objects(arguments, ()) if is_model(it)]
    names = json.loads(unset)
    for model, of_it in zip(models, names, strict=False):
        model.model_fields_set.difference_update(of_it)
    rebuilt = json.loads(encode_unset_fields(arguments) or "[]")
    return bool(rebuilt[: len(names)] == names and len(models) <= len(names))


def _objects(value: object, above: tuple[int, ...]) -> Iterator[object]:
    if id(value) in above or len(above) > DEPTH_MAX:  # the same limits as in payload encoding
        return
    try:
        if is_model(value) or is_array_class(type(value)) or _is_id_object(value):
            yield value
        parts = _parts(value)
    except Exception:  # the object's own code raised, so it was not recorded either and is never re-sent
        return
    for part in parts:
        if type(part) not in (str, int):
            yield from _objects(part, (*above, id(value)))


def _is_id_object(value: object) -> bool:
    return id_text(value) is not None and fields_of(value) is None


def _parts(value: object) -> list[object]:
    if is_model(value):
        return [getattr(value, name) for name in type(value).model_fields]
    if isinstance(value, Mapping):
        return list(value.values())
    if isinstance(value, Set):
        return sorted(value, key=canonical)
    if isinstance(value, list | tuple | deque):
        return list(value)
    if dataclasses.is_dataclass(value):
        return [getattr(value, field.name) for field in dataclasses.fields(value)]
    return []
