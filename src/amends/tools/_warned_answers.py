"""The answers with which amends' own undos report the warnings of `schemas.later_updates`. They are not public.

The compensator adds `attributes` to the outcome's event. A warning refers to a position in `evidence`. A declared
resource's undo reports its `RESIDUE` in the same way.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field

from amends.schemas.attributes.undo_requests import FINDING
from amends.schemas.rules.undo_requests import FINAL
from amends.tools.answers import InUse, Undone
from amends.tools.runner import is_dry_check


@dataclass(frozen=True, slots=True)
class UndoneWithWarnings(Undone):
    """An answer that all rows were restored, although others have written some of them."""

    attributes: Mapping[str, str] = field(kw_only=True)


@dataclass(frozen=True, slots=True)
class InUseWithWarnings(InUse):
    """An answer that only some rows were restored, and that others have written some of those."""

    attributes: Mapping[str, str] = field(kw_only=True)


def leave_to_operator(reason: str) -> InUse:
    """Return the answer for an obstacle that `undo-anyway` overrules, but that a user must not read as a change."""
    return InUseWithWarnings(reason, attributes={FINDING: FINAL}) if is_dry_check() else InUse(reason)
