"""Match tool names against shell-style patterns, and choose among the patterns that match."""

from __future__ import annotations

import re
from collections.abc import Mapping
from fnmatch import fnmatchcase

from amends.tools.errors import ContractError

_WILDCARD = re.compile(r"\*|\?|\[[^]]+\]")


def is_pattern(name: str) -> bool:
    """Return whether `name` has a wildcard: `*`, `?` or `[abc]`."""
    return _WILDCARD.search(name) is not None


def best_pattern(name: str, locations: Mapping[str, str]) -> str | None:
    """Return the pattern with the most literal characters that matches `name`, or None if none matches.

    Args:
        locations: Where each pattern is declared. Keys that are not patterns are ignored.

    Raises:
        ContractError: Two patterns match equally well.
    """
    matching = [each for each in locations if is_pattern(each) and fnmatchcase(name, each)]
    matching.sort(key=_literal_length, reverse=True)
    if len(matching) > 1 and _literal_length(matching[0]) == _literal_length(matching[1]):
        first, second = matching[:2]
        raise ContractError(
            f"{locations[first]}: {name} matches both {first!r} and {second!r} ({locations[second]}), and neither is "
            f"more specific. Give {name} a contract under its own name, or narrow one of the patterns."
        )
    return matching[0] if matching else None


def _literal_length(pattern: str) -> int:
    return len(_WILDCARD.sub("", pattern))
