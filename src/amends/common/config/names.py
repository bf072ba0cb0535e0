"""The names of sections and variables, and the checks that keep a misspelt or misplaced one from being ignored."""

from __future__ import annotations

import re
from collections.abc import Collection, Iterable
from difflib import get_close_matches

from amends.common.errors import SettingsWrong
from amends.schemas.inputs.settings_file import FILE_VARIABLE

PREFIX = "AMENDS_"
SECTIONS = frozenset(
    {
        "advisor",
        "callbacks",
        "compensator",
        "console",
        "gateway",
        "kafka",
        "notifier",
        "postgres",
        "processor",
        "producer",
        "schema_registry",
        "services",
        "signing",
        "telemetry",
    }
)
"""All settings sections. A component loads the sections that it uses."""

SHARED = frozenset({"mode"})
"""Settings without a section, such as AMENDS_MODE. They apply to every section that has a field of that name."""

IN_SEVERAL_SECTIONS = {
    "health_host": {"compensator", "notifier", "processor"},
    "health_port": {"compensator", "notifier", "processor"},
    "host": {"console", "gateway"},
    "instance_id": {"compensator", "processor"},
    "lanes": {"compensator", "kafka"},
    "mode": {"compensator", "processor", "producer"},
    "port": {"console", "gateway"},
    "request_ms": {"notifier", "schema_registry"},
    "session_timeout_ms": {"compensator", "processor"},
    "stall_ms": {"compensator", "notifier", "processor"},
    "token": {"console", "gateway"},
    "url": {"console", "gateway", "postgres", "schema_registry"},
    "write_within_ms": {"callbacks", "producer"},
}
"""The sections of each name that more than one has. A component does not import the other components' models."""

NEAR = 0.5
"""The minimum difflib similarity for suggesting a name."""

_INJECTED = re.compile(r"AMENDS_([A-Z0-9_]+_)?(SERVICE_HOST|SERVICE_PORT(_.+)?|PORT_\d+_.+)")
"""Variables that Kubernetes injects for a service named `amends` or `amends-…`. It also sets `…_PORT` to a URL."""

_NOT_SETTINGS = re.compile(r"^AMENDS_(TEST|BENCH|DEMO)_")


def path_of(variable: str, value: str) -> list[str] | None:
    """Split a variable into its lower-case path, or return None if it is not a setting. Raises SettingsWrong."""
    if variable == FILE_VARIABLE or _NOT_SETTINGS.match(variable):
        return None
    meant = variable.lstrip("\ufeff ").upper()
    if not meant.startswith(PREFIX):
        return None
    path = meant.removeprefix(PREFIX).lower().split("__")
    is_setting = (path[0] in SECTIONS and all(path)) if len(path) > 1 else path[0] in SHARED
    if not variable.startswith(PREFIX):
        if is_setting or meant == FILE_VARIABLE:
            raise SettingsWrong(f"unknown setting {variable!a} in the environment{did_you_mean(meant)}")
        return None
    if is_setting:
        return path
    if _INJECTED.fullmatch(variable) or (variable.endswith("_PORT") and "://" in value):
        return None
    if variable == f"{PREFIX}PORT":  # names no section; a Compose file may use it for its own purposes
        return None
    raise SettingsWrong(
        f"unknown setting {variable} in the environment{_variable_meant(meant)}; "
        f"settings are named {PREFIX}<SECTION>__<NAME>, sections are {', '.join(sorted(SECTIONS))}"
    )


def is_misplaced(name: str, found_in: str, section: str, fields: Collection[str]) -> bool:
    """Return whether `name`, written in the section `found_in`, is a setting of `section` and not one of `found_in`.

    Every component loads `kafka`, which rejects the names that it does not know.
    """
    name = name if name in fields else name.removesuffix("_file")
    return found_in not in (section, "kafka") and name in fields and found_in not in IN_SEVERAL_SECTIONS.get(name, ())


def nearest(name: str, known: Iterable[str]) -> str:
    return did_you_mean(next(iter(get_close_matches(name, list(known), n=1, cutoff=NEAR)), ""))


def did_you_mean(near: str) -> str:
    return f"; did you mean {near}?" if near else ""


def _variable_meant(variable: str) -> str:
    starts = [f"{PREFIX}{name.upper()}_" for name in SECTIONS]
    for start in starts:
        if variable.startswith(start) and (name := variable.removeprefix(start).strip("_")):
            return did_you_mean(f"{start}_{name}")
    shared = [f"{PREFIX}{name.upper()}" for name in SHARED]
    return nearest(variable, [FILE_VARIABLE, *shared, *(f"{start}_" for start in starts)])
