"""The answers with which amends' own undos report the warnings of `schemas.later_updates`. They are not public.

The compensator adds `attributes` to the outcome's event. A warning refers to a position in `evidence`. A declared
resource's undo reports its `RESIDUE` in the same way.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field

from amends.tools.answers import InUse, Undone

ALSO_UNDONE = "also_undone"
"""The evidence of each of the `_following` steps that an undo has taken along, one per line. It reaches no ledger."""


@dataclass(frozen=True, slots=True)
class UndoneWithWarnings(Undone):
    """An answer that all rows were restored, although others have written some of them."""

    attributes: Mapping[str, str] = field(kw_only=True)


@dataclass(frozen=True, slots=True)
class InUseWithWarnings(InUse):
    """An answer that only some rows were restored, and that others have written some of those."""

    attributes: Mapping[str, str] = field(kw_only=True)
