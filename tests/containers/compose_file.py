"""Parses docker-compose.yml into its services, with variables replaced by their defaults."""

from __future__ import annotations

import re
from functools import cache
from typing import Any

import yaml
from tests.architecture.source_roots import ROOT

FILE = ROOT / "docker-compose.yml"
_VARIABLE = re.compile(r"\$\{(?P<name>\w+):-(?P<default>[^}]*)\}")


@cache
def compose() -> dict[str, Any]:
    """Return the file as Compose reads it when no variable is set. A variable without a default is an error.

    Callers share the result and must not change it.
    """
    text = _VARIABLE.sub(lambda found: found["default"], FILE.read_text("utf-8"))
    assert "${" not in text, "a variable has no default, so `docker compose up` would not work without it"
    read: dict[str, Any] = yaml.safe_load(text)
    return read


def services() -> dict[str, dict[str, Any]]:
    """Return the services by name."""
    found: dict[str, dict[str, Any]] = compose()["services"]
    return found


def is_ours(service: dict[str, Any]) -> bool:
    """Whether a service runs an image that is built here."""
    return "build" in service


def runs_on(service: dict[str, Any]) -> bool:
    """Whether a service runs until it is stopped."""
    return str(service.get("restart")) == "unless-stopped"
