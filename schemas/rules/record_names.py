"""The entries of `external_resource_ids` that amends adds, so that people can find a step by its records.

A key with the prefix `input:` holds one of the call's declared resources, and one with `output:` an id that its undo
takes from the result. `amends.tools.arguments.record_names` computes them.

No decision may read these *names*. Code that orders undos, resolves their arguments, compares workflows or answers the
gate reads only `declared_ids`, which a tool, a probe or a callback has reported itself.

An incident has the names only in an attribute, because its text goes to pagers and chat services.
"""

from __future__ import annotations

from collections.abc import Mapping

FROM_INPUT = "input:"
FROM_OUTPUT = "output:"
NAMES_MAX = 20
"""How many names a step has from its input, and how many from its result."""
CHARACTERS_MAX = 200
_KEPT_MAX = 10
_PREFIXES = (FROM_INPUT, FROM_OUTPUT)

Names = tuple[tuple[str, str], ...]


def declared_ids(ids: Mapping[str, str]) -> dict[str, str]:
    """Return an event's `external_resource_ids` without the names that amends has added."""
    return {name: id for name, id in ids.items() if not name.startswith(_PREFIXES)}


def merge_names(known: Names, ids: Mapping[str, str]) -> Names:
    """Return the few names that a processor keeps for a step's incidents, after an event with these ids."""
    names = dict(known)
    for key, id in ids.items():
        if key.startswith(_PREFIXES) and len(key) + len(id) <= 2 * CHARACTERS_MAX:
            names[key] = id
    kept = tuple(names.items())
    return kept if len(kept) <= _KEPT_MAX else kept[: _KEPT_MAX // 2] + kept[-_KEPT_MAX // 2 :]
