"""Reduce a JSON schema to the types and field names that argument mappings depend on. No I/O."""

from __future__ import annotations

import re
from collections.abc import Mapping
from dataclasses import dataclass, replace
from typing import Any

DEPTH_MAX = 3
_INDIRECTIONS_MAX = 8
SCALARS = frozenset({"string", "integer", "number"})
_ID_LIKE = re.compile(r"(?i:^|_)(?i:s?id|uu?id|key|name|number)$|[a-z]Id$")


@dataclass(frozen=True, slots=True)
class Schema:
    """Empty `types` means any type, and `properties=None` that the fields are not known."""

    types: frozenset[str] = frozenset()
    properties: Mapping[str, Schema] | None = None
    required: frozenset[str] = frozenset()

    @property
    def fields(self) -> Mapping[str, Schema]:
        return self.properties or {}

    @property
    def is_scalar(self) -> bool:
        return bool(self.types) and self.types <= SCALARS

    @property
    def may_have_any_field(self) -> bool:
        return self.properties is None and (not self.types or "object" in self.types)

    def fits(self, wanted: Schema) -> bool:
        """Return whether a value of this schema may be valid for `wanted`."""
        types = self.types | {"number"} if "integer" in self.types else self.types
        return not types or not wanted.types or not types.isdisjoint(wanted.types)

    def as_json(self, depth: int = DEPTH_MAX, fields_max: int | None = None) -> dict[str, Any]:
        """Return this as a JSON schema. If fields are left out, ids and required fields are the last to go."""
        fields = self.fields
        kept = list(fields) if depth else []
        if fields_max is not None and len(kept) > fields_max:
            kept = sorted(kept, key=lambda name: (not _ID_LIKE.search(name), name not in self.required))[:fields_max]
        parts = {
            "type": sorted(self.types),
            "properties": {name: fields[name].as_json(depth - 1, fields_max) for name in kept},
            "required": sorted(self.required if len(kept) == len(fields) else self.required.intersection(kept)),
        }
        return {key: value for key, value in parts.items() if value}


def mapping(value: object) -> Mapping[str, Any]:
    """Return `value` if it is a mapping, or else an empty one."""
    return value if isinstance(value, Mapping) else {}


def sequence(value: object) -> list[Any]:
    """Return `value` if it is a list, or else an empty one."""
    return value if isinstance(value, list) else []


def dereference(value: object, root: object) -> Mapping[str, Any]:
    """Follow `$ref` within the document. Other documents are never fetched, so a reference to one gives nothing."""
    for _ in range(_INDIRECTIONS_MAX):
        reference = mapping(value).get("$ref")
        if not isinstance(reference, str):
            return mapping(value)
        value = root if reference.startswith("#") else None
        for part in reference.split("/")[1:]:
            value = mapping(value).get(part.replace("~1", "/").replace("~0", "~"))
    return {}


def read_schema(given: object, root: object = None, depth: int = DEPTH_MAX, within: tuple[int, ...] = ()) -> Schema:
    """Read a schema, whose references point into `root` or else into itself. What is malformed counts as unknown.

    `within` identifies the schemas that this one is a part or an option of, so that a cycle ends where it closes.
    """
    root = given if root is None else root
    spec = dereference(given, root)
    if id(spec) in within or len(within) == _INDIRECTIONS_MAX:
        return Schema()
    within += (id(spec),)
    named = spec.get("type")
    types = frozenset(each for each in (sequence(named) or [named]) if isinstance(each, str))
    schema = Schema(types, None, frozenset(each for each in sequence(spec.get("required")) if isinstance(each, str)))
    if depth and (fields := mapping(spec.get("properties"))):
        properties = {str(name): read_schema(each, root, depth - 1) for name, each in fields.items()}
        schema = replace(schema, types=types or frozenset({"object"}), properties=properties)
    for part in sequence(spec.get("allOf")):
        schema = _merged(schema, read_schema(part, root, depth, within))
    options = [read_schema(each, root, depth, within) for each in sequence(spec.get("anyOf") or spec.get("oneOf"))]
    if options and all(each.types for each in options):
        values = [each for each in options if each.types != {"null"}]
        for option in values:
            schema = _merged(schema, option if len(values) == 1 else replace(option, required=frozenset()))
    return replace(schema, types=schema.types - {"null"} or schema.types)


def _merged(one: Schema, other: Schema) -> Schema:
    properties = {**one.fields, **other.fields}
    return Schema(one.types | other.types, properties or None, one.required | other.required)
