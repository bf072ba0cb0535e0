"""Recognise pydantic's classes without importing pydantic, which is slow to import.

A value cannot be of a class whose module has not been imported yet.
"""

from __future__ import annotations

import sys
from typing import TYPE_CHECKING, Any, TypeGuard

if TYPE_CHECKING:
    from pydantic import BaseModel, RootModel


def _imported(module: str, name: str) -> Any:
    """Return a class, or else an empty tuple, which `isinstance` and `issubclass` never match."""
    return getattr(sys.modules.get(module), name, ())


def is_model(value: object) -> TypeGuard[BaseModel]:
    return isinstance(value, _imported("pydantic.main", "BaseModel"))


def is_model_class(kind: type) -> TypeGuard[type[BaseModel]]:
    return issubclass(kind, _imported("pydantic.main", "BaseModel"))


def is_root_model(value: object) -> TypeGuard[RootModel[object]]:
    return isinstance(value, _imported("pydantic.root_model", "RootModel"))


def secret_classes() -> tuple[type, ...]:
    """Return `SecretStr` and `SecretBytes`, or nothing if they have not been imported."""
    return tuple(filter(None, (_imported("pydantic.types", name) for name in ("SecretStr", "SecretBytes"))))
