"""Describes what an undo has restored. The ledger cuts these texts off, and must not lose a warning. No I/O."""

from __future__ import annotations

from amends.integrations.postgres.undo.restore import Restored
from amends.schemas.later_updates import describe_later_update, describe_recount

_CHARACTERS_MAX = 470  # of 500, after the name of an error
_RECOUNTED_CHARACTERS_MAX = 250
_EXAMPLE_CHARACTERS_MAX = 130
_AFTER_SKIPPING = "Check totals that counted them. Then use accept-loss, or repair them and use mark-undone"


def describe_result(restored: Restored) -> str:
    """Return the undo's evidence, with the rows that others have written."""
    return ". ".join([f"{restored.rows} row(s) were restored", *_list_warnings(restored, has_names=True)])


def describe_remainder(restored: Restored) -> str | None:
    """Return the error of an undo that has left rows, or None. If all names do not fit, the warnings have none."""
    if not restored.skipped:
        return None

    def describe(example: str, *, has_names: bool) -> str:
        counts = f"{restored.rows} row(s) were restored and {restored.skipped} left"
        warnings = _list_warnings(restored, has_names=has_names)
        return ". ".join([counts, f"Among the rows left, {example}", _AFTER_SKIPPING, *warnings])

    whole = describe(str(restored.example), has_names=True)
    if len(whole) <= _CHARACTERS_MAX or not (restored.updated or restored.recounted):
        return whole
    return describe(_shorten(str(restored.example), _EXAMPLE_CHARACTERS_MAX), has_names=False)


def _list_warnings(restored: Restored, *, has_names: bool) -> list[str]:
    recounted, updated = (
        ", and ".join(rows) if has_names else "restored rows" for rows in (restored.recounted, restored.updated)
    )
    warnings = [describe_recount(_shorten(recounted, _RECOUNTED_CHARACTERS_MAX))] if restored.recounted else []
    return [*warnings, describe_later_update(updated)] if restored.updated else warnings


def _shorten(text: str, length: int) -> str:
    return text if len(text) <= length else f"{text[: length - 3]}..."
