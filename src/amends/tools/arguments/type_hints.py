"""Evaluate annotations without failing on unresolved names."""

from __future__ import annotations

import typing
from types import SimpleNamespace
from typing import Any


def evaluated(annotation: Any, names: dict[str, Any]) -> Any:
    """Return an annotation as a type, keeping `Annotated` metadata, or unchanged if it cannot be evaluated."""
    holder = SimpleNamespace(__annotations__={"it": annotation})
    try:
        return typing.get_type_hints(holder, globalns=names, include_extras=True)["it"]
    except Exception:  # annotations can run arbitrary code; a failure only means fewer checks
        return annotation
