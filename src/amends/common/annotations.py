"""Reads the signatures and annotations of users' code.

Since Python 3.14, an annotation is evaluated when it is read. That fails if it names a class that is defined later, or
is imported only for type checkers. It is then read as text, as under `from __future__ import annotations`. The other
annotations keep their values, because their text may name a local alias.
"""

from __future__ import annotations

import inspect
import sys
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from typing import Annotated, Any, ForwardRef, Literal, get_args, get_origin

if sys.version_info >= (3, 14):
    from annotationlib import Format


def read_signature(function: Callable[..., Any], *, follow_wrapped: bool = True) -> inspect.Signature:
    """Like `inspect.signature`, but no annotation makes it fail."""
    read = partial(inspect.signature, function, follow_wrapped=follow_wrapped)
    try:
        return read()
    except Exception:  # an annotation is arbitrary code
        if sys.version_info >= (3, 14):
            signature = read(annotation_format=Format.STRING)
            with suppress(Exception):
                signature = _with_values(signature, read(annotation_format=Format.FORWARDREF))
            return signature
        raise


def read_annotations(owner: Any) -> dict[str, Any]:
    """Like `inspect.get_annotations`, but no annotation makes it fail."""
    try:
        return inspect.get_annotations(owner)
    except Exception:
        if sys.version_info >= (3, 14):
            annotations = inspect.get_annotations(owner, format=Format.STRING)
            with suppress(Exception):
                values = inspect.get_annotations(owner, format=Format.FORWARDREF)
                annotations.update((name, each) for name, each in values.items() if not has_text(each))
            return annotations
        raise


def has_text(annotation: Any) -> bool:
    """Return whether an annotation or a part of it has not been evaluated, as in `list["Order"]`."""
    origin = get_origin(annotation)
    if origin is Annotated:
        annotated, *marks = get_args(annotation)
        return has_text(annotated) or any(isinstance(mark, ForwardRef) for mark in marks)
    if origin is Literal:
        return False
    return isinstance(annotation, str | ForwardRef) or any(map(has_text, get_args(annotation)))


def _with_values(texts: inspect.Signature, values: inspect.Signature) -> inspect.Signature:
    parameters = [texts.parameters[it.name] if has_text(it.annotation) else it for it in values.parameters.values()]
    returns = texts if has_text(values.return_annotation) else values
    return returns.replace(parameters=parameters)
