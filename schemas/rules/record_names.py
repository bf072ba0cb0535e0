"""The entries of `external_resource_ids` that amends adds, so that people can find a step by its records.

A key with the prefix `input:` holds one of the call's declared resources, and one with `output:` an id that its undo
takes from the result. `amends.tools.arguments.record_names` computes them.

No decision may read these *names*. Code that orders undos, resolves their arguments, compares workflows or answers the
gate reads only `declared_ids`, which a tool, a probe or a callback has reported itself.
"""

from __future__ import annotations

from collections.abc import Mapping

FROM_INPUT = "input:"
FROM_OUTPUT = "output:"
NAMES_MAX = 20
"""How many names a step has from its input, and how many from its result."""
CHARACTERS_MAX = 200


def declared_ids(ids: Mapping[str, str]) -> dict[str, str]:
    """Return an event's `external_resource_ids` without the names that amends has added."""
    return {name: id for name, id in ids.items() if not name.startswith((FROM_INPUT, FROM_OUTPUT))}


def describe_records(ids: Mapping[str, str]) -> str:
    """Return a step's `external_resource_ids` for a person, such as "order_id ORD-555, charge ch_1042"."""
    return ", ".join(f"{name.removeprefix(FROM_INPUT).removeprefix(FROM_OUTPUT)} {id}" for name, id in ids.items())
