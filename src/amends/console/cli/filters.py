"""Matches the values of filter options to known names, so that a typing error does not look like an empty result."""

from __future__ import annotations

from collections.abc import Iterable
from difflib import get_close_matches

from amends.console.cli.exit_codes import USAGE, Stop
from amends.console.cli.output import show_note


def normalise(name: str) -> str:
    return name.strip().lower().replace("_", "-")


ANY_SPELLING = {"token_normalize_func": normalise}
"""Context settings with which a command's fixed choices ignore case, and treat `-` and `_` alike."""


def known_value(what: str, given: str | None, valid: Iterable[str]) -> str | None:
    """Return the one of `valid` that `given` spells, or None if no value is given. Raises Stop if it is unknown."""
    if given is None:
        return None
    names = sorted(set(valid) - {""})
    found = _match(given, names)
    if found is None:
        raise Stop(f"unknown {what} {given!r}: the {what}s are {', '.join(names)}", USAGE)
    return found


def seen_value(what: str, given: str | None, seen: Iterable[str]) -> str | None:
    """Like `known_value`, for tools and agents. No complete list of them exists, so an unknown one gets a warning."""
    if given is None:
        return None
    names = sorted(set(seen) - {""})
    found = _match(given, names)
    if found is None and names:
        nearest = ", ".join(get_close_matches(given, names, 5, cutoff=0))
        show_note(f"no record names the {what} {given!r}; the nearest names are {nearest}")
    return found or given


def _match(given: str, names: list[str]) -> str | None:
    if given in names:
        return given
    alike = [name for name in names if normalise(name) == normalise(given)]
    return alike[0] if len(alike) == 1 else None
