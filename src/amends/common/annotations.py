"""Reads the signatures and annotations of users' code.

Since Python 3.14, an annotation is evaluated when it is read. That fails if it names a class that is defined later, or
is imported only for type checkers. It is then read as text, as under `from __future__ import annotations`.
"""

from __future__ import annotations

import inspect
import sys
from collections.abc import Callable
from typing import Any

if sys.version_info >= (3, 14):
    from annotationlib import Format


def read_signature(function: Callable[..., Any], *, follow_wrapped: bool = True) -> inspect.Signature:
    """Like `inspect.signature`, but no annotation makes it fail."""
    try:
        return inspect.signature(function, follow_wrapped=follow_wrapped)
    except Exception:  # an annotation is arbitrary code
        if sys.version_info >= (3, 14):
            return inspect.signature(function, follow_wrapped=follow_wrapped, annotation_format=Format.STRING)
        raise


def read_annotations(owner: Any) -> dict[str, Any]:
    """Like `inspect.get_annotations`, but no annotation makes it fail."""
    try:
        return inspect.get_annotations(owner)
    except Exception:
        if sys.version_info >= (3, 14):
            return inspect.get_annotations(owner, format=Format.STRING)
        raise
