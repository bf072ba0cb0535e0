"""`amends config show`: prints the effective settings and their sources, with secrets hidden.

Other packages register their settings in the entry-point group `amends.settings` (section = "module:Model").
"""

from __future__ import annotations

import os
import re
from collections.abc import Iterator, Mapping
from importlib.metadata import entry_points
from pathlib import Path
from typing import Annotated, Any

import typer
from pydantic import BaseModel, SecretBytes, SecretStr

from amends.common.config.loader import (
    FILE_VARIABLE,
    PREFIX,
    from_environment,
    from_file,
    load_settings,
    usable_dev_server,
)
from amends.common.config.secret_files import ENDING, is_secret, is_secret_file_setting
from amends.common.monitoring.telemetry_settings import TelemetrySettings
from amends.console.advisor.settings import AdvisorSettings
from amends.console.cli.exit_codes import USAGE, Stop
from amends.console.cli.options import AsJson
from amends.console.cli.output import show_json, show_table
from amends.console.notifier.settings import NotifierSettings
from amends.console.settings import ConsoleSettings
from amends.kafka.schema_registry.settings import SECTION as SCHEMA_REGISTRY
from amends.kafka.schema_registry.settings import SchemaRegistrySettings
from amends.kafka.settings import KafkaSettings
from amends.kafka.signing.settings import SigningSettings
from amends.schemas._record import Record

GROUP = "amends.settings"
HIDDEN = "********"

app = typer.Typer(no_args_is_help=True, help="Inspect the effective settings.")


@app.callback()
def config() -> None:
    """Inspect the effective settings."""


class Setting(Record):
    """One effective setting. `value` is safe to print: secrets are masked."""

    section: str
    name: str
    value: str
    origin: str  # the variable, the file, `amends up`, or "default"


@app.command("show")
def show(
    section: Annotated[str | None, typer.Argument(help="Show only this section, such as kafka.")] = None,
    changed: Annotated[bool, typer.Option("--changed", help="Only settings that are set explicitly.")] = False,
    as_json: AsJson = False,
) -> None:
    """Show the effective settings and where each comes from.

    Secrets are hidden. Invalid or unknown settings are rejected, as they would be when a component starts.
    """
    models = sections()
    if section is not None and section not in models:
        raise Stop(f"unknown section {section!r}: the sections are {', '.join(sorted(models))}", USAGE)
    found = [
        setting
        for name, model in sorted(models.items())
        if section in (None, name)
        for setting in effective_settings(model, name, os.environ)
        if not changed or setting.origin != "default"
    ]
    if as_json:
        show_json(found)
    else:
        rows = [(f"{row.section}.{row.name}", row.value, row.origin) for row in found]
        show_table(["setting", "value", "from"], rows, none="all settings have their default values")


def sections() -> dict[str, type[BaseModel]]:
    """Return the settings models of the installed packages, by section."""
    found: dict[str, type[BaseModel]] = {
        "advisor": AdvisorSettings,
        "console": ConsoleSettings,
        "kafka": KafkaSettings,
        "notifier": NotifierSettings,
        SCHEMA_REGISTRY: SchemaRegistrySettings,
        "signing": SigningSettings,
        "telemetry": TelemetrySettings,
    }
    for point in entry_points(group=GROUP):
        try:
            found[point.name] = point.load()
        except ModuleNotFoundError:  # its extra is not installed, so nothing uses these settings
            continue
    return found


def effective_settings(model: type[BaseModel], section: str, env: Mapping[str, str]) -> Iterator[Setting]:
    """Yield the effective settings of a section. Raises SettingsWrong."""
    file = env.get(FILE_VARIABLE, "").strip()
    variables = _named(model, from_environment(model, section, env))
    tables = _named(model, from_file(file, section, model))
    server = usable_dev_server(env)
    kafka = load_settings(KafkaSettings, "kafka", env) if server else None
    for name, value in _flat(load_settings(model, section, env, beside=kafka).model_dump()).items():
        spelt = _spelt(name)
        origin = _variable(section, name, env) if spelt in variables else str(file) if spelt in tables else "default"
        if server and (section == "kafka" or origin == "default") and name in server.read_section(section):
            origin = f"amends up ({server.file})"
        yield Setting(section, name, _shown(name, value), origin)


def _named(model: type[BaseModel], given: Mapping[str, Any]) -> set[str]:
    """Return the normalised names in `given`. A secret that is read from a file counts under the secret's name."""
    return {_spelt(name).removesuffix(".file" if is_secret_file_setting(model, name) else "") for name in _flat(given)}


def _spelt(name: str) -> str:
    """Normalise a name for comparison: Kafka client options may omit `options.` and use `_` for `.`."""
    return name.removeprefix("options.").replace("_", ".")


def _variable(section: str, name: str, env: Mapping[str, str]) -> str:
    spellings = [
        f"{section}__{name.removeprefix('options.').replace('.', '_')}",
        f"{section}__{name.replace('.', '__')}",
        name,  # without a section: AMENDS_MODE
    ]
    spellings += [f"{spelling}{ENDING}" for spelling in spellings]  # for a secret that is read from a file
    present = [variable for known in spellings if (variable := f"{PREFIX}{known}".upper()) in env]
    return min(present, key=lambda variable: not env[variable], default="environment")


def _flat(value: Mapping[str, Any], above: str = "") -> dict[str, Any]:
    found: dict[str, Any] = {}
    for name, item in value.items():
        if isinstance(item, Mapping):
            found |= _flat(item, f"{above}{name}.")
        else:
            found[f"{above}{name}"] = item
    return found


def _shown(name: str, value: Any) -> str:
    if value is None:
        return ""
    if isinstance(value, SecretStr):
        # Operators need to see the host of a server URL. A webhook URL is hidden entirely, because any part of it may
        # be the secret.
        address = value.get_secret_value()
        return _without_password(address) if _ADDRESS.match(address) and not address.startswith("http") else HIDDEN
    if isinstance(value, bool | Path):  # no secret, even with a name such as `tokens_file`
        return str(value)
    if is_secret(name) or isinstance(value, SecretBytes):
        return HIDDEN
    if isinstance(value, tuple | list | set | frozenset):
        return ", ".join(_without_password(str(item)) for item in value)
    return _without_password(str(value))


_ADDRESS = re.compile(r"^[a-z][a-z0-9+.-]*://")
_USER = re.compile(r"(?<=://)[^/?#]*@")
_QUERY = re.compile(r"(?<=[?&])([^=&#]*)=[^&#]*")


def _without_password(text: str) -> str:
    """Mask the user, password and query values of a URL. Other text is returned unchanged."""
    return _QUERY.sub(rf"\1={HIDDEN}", _USER.sub(f"{HIDDEN}@", text)) if _ADDRESS.match(text) else text
