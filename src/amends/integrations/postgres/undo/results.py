"""Describes what an undo has restored. The ledger cuts these texts off, and must not lose a warning. No I/O."""

from __future__ import annotations

from amends.integrations.postgres.undo.restore import Restored
from amends.schemas.later_updates import (
    UNNAMED_ROWS,
    UndoWarnings,
    append_warnings,
    describe_later_update,
    describe_recount,
)

_CHARACTERS_MAX = 470  # of 500, after the name of an error
_RECOUNTED_CHARACTERS_MAX = 250
_EXAMPLE_CHARACTERS_MAX = 130
_AFTER_SKIPPING = "Check totals that counted them. Then use accept-loss, or repair them and use mark-undone"


def describe_result(restored: Restored) -> tuple[str, dict[str, str]]:
    """Return the undo's evidence, with the rows that others have written, and the attributes of its warnings."""
    return append_warnings(f"{restored.rows} row(s) were restored", _describe_warnings(restored, has_names=True))


def describe_remainder(restored: Restored) -> tuple[str, dict[str, str]]:
    """Return the error of an undo that has left rows, and the attributes of its warnings.

    If all names do not fit, the warnings have none.
    """

    def describe(example: str, *, has_names: bool) -> tuple[str, dict[str, str]]:
        counts = f"{restored.rows} row(s) were restored and {restored.skipped} left"
        text = f"{counts}. Among the rows left, {example}. {_AFTER_SKIPPING}"
        return append_warnings(text, _describe_warnings(restored, has_names=has_names))

    whole, warnings = describe(str(restored.example), has_names=True)
    if len(whole) <= _CHARACTERS_MAX or not warnings:
        return whole, warnings
    return describe(_shorten(str(restored.example), _EXAMPLE_CHARACTERS_MAX), has_names=False)


def _describe_warnings(restored: Restored, *, has_names: bool) -> UndoWarnings:
    updated = ", and ".join(restored.updated) if has_names else UNNAMED_ROWS
    recounted = ", and ".join(restored.recounted) if has_names else UNNAMED_ROWS
    return UndoWarnings(
        later_update=describe_later_update(updated) if restored.updated else "",
        recount=describe_recount(_shorten(recounted, _RECOUNTED_CHARACTERS_MAX)) if restored.recounted else "",
    )


def _shorten(text: str, length: int) -> str:
    return text if len(text) <= length else f"{text[: length - 3]}..."
