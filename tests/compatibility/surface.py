"""Collects the public surface of amends from the code, without any server.

    python -m tests.compatibility.surface    # print the current surface

`freeze_release.py` records it for a release. `test_surface.py` compares the current code with the last release.
"""

from __future__ import annotations

import functools
import importlib
import json
import sys
from pathlib import Path
from typing import Any

from tests.compatibility.isolation import isolated, replaced, stop_collecting_garbage, without_kafka_clients
from tests.compatibility.modules import ROOT, source_modules

SNAPSHOTS = ROOT / "tests" / "data" / "surface"


def last_release() -> tuple[str, dict[str, Any]]:
    """Return the version and the recorded surface of the last release."""
    (file,) = SNAPSHOTS.glob("*.json")
    return file.stem, json.loads(file.read_text("utf-8"))


def collect() -> dict[str, Any]:
    """Return the current surface."""
    with isolated():  # importing amends may read settings
        for path in source_modules():  # the collectors look for exceptions and exit codes in every module
            importlib.import_module(path)

        from tests.compatibility import (
            command_line,
            deployment,
            endpoints,
            gateway,
            json_output,
            python_api,
            settings,
            web_console,
        )

        from amends.console.cli import plugins

        objects = python_api.public_objects()
        # Each lookup of a command would read the entry points of every installed package.
        with without_kafka_clients(), replaced(plugins.commands, functools.cache(plugins.commands)):
            return {
                "names": python_api.collect_names(objects),
                "received": python_api.collect_received(),
                "tool_defaults": python_api.collect_tool_defaults(),
                "exceptions": python_api.collect_exceptions(objects),
                "commands": command_line.collect_commands(),
                "exit_codes": command_line.collect_exit_codes(),
                "json_keys": json_output.collect_json_keys(),
                "settings": settings.collect_settings(),
                "health": endpoints.collect_health(),
                "metrics": endpoints.collect_metrics(),
                "callback_routes": endpoints.collect_callback_routes(),
                "console_api": web_console.collect_api(),
                "console_routes": web_console.collect_routes(),
                "gateway_api": gateway.collect_api(),
                "entry_points": deployment.collect_entry_points(),
                "helm_values": deployment.collect_helm_values(),
            }


def to_json(value: Any, indent: str = "") -> str:
    """Format as JSON with sorted keys, keeping short mappings on one line so that the file stays readable."""
    inner, line = indent + " ", json.dumps(value, sort_keys=True)
    if len(line) <= 80 or not isinstance(value, dict | list):
        return line
    if isinstance(value, list):
        return "[\n" + ",\n".join(inner + to_json(item, inner) for item in value) + f"\n{indent}]"
    items = (f"{inner}{json.dumps(key)}: {to_json(value[key], inner)}" for key in sorted(value))
    return "{\n" + ",\n".join(items) + f"\n{indent}}}"


def write(version: str, surface: dict[str, Any], snapshots: Path = SNAPSHOTS) -> None:
    """Record the surface of a release in place of the previous release's."""
    for file in snapshots.glob("*.json"):
        file.unlink()
    (snapshots / f"{version}.json").write_text(to_json(surface) + "\n", "utf-8")


if __name__ == "__main__":
    stop_collecting_garbage()
    sys.stdout.write(to_json(collect()) + "\n")
