"""Load typed settings from the environment and a TOML file, and reject unknown names.

pydantic-settings ignores unknown variables, so a typo would silently leave the default in effect. This module scans the
`AMENDS_` prefix itself. A name that is not a field of a section is an error, which suggests the closest known name.
"""

from __future__ import annotations

import logging
import os
from collections.abc import Callable, Iterator, Mapping
from difflib import get_close_matches
from itertools import takewhile
from pathlib import Path
from typing import Any

from pydantic import BaseModel, ValidationError

from amends.common.config.dev_server import DevServer, announce, find_dev_server
from amends.common.config.names import NEAR, PREFIX, SECTIONS, SHARED, did_you_mean, is_misplaced, nearest, path_of
from amends.common.config.secret_files import read_secret_files
from amends.common.config.section import Section
from amends.common.config.values import is_unset, leaves, parse_value, with_plain_options
from amends.common.errors import SettingsMisfit, SettingsWrong
from amends.schemas.inputs.settings_file import FILE_VARIABLE, read_tables
from amends.schemas.inputs.text_files import UnreadableFileError, check_pem_encoding

__all__ = ["FILE_VARIABLE", "PREFIX", "SECTIONS", "SHARED", "from_environment", "from_file", "load_settings", "merged"]

log = logging.getLogger(__name__)


def load_settings[Model: BaseModel](
    model: type[Model],
    section: str,
    env: Mapping[str, str] | None = None,
    file: Path | str | None = None,
    *,
    beside: BaseModel | None = None,
    **explicit: object,
) -> Model:
    """Load the settings of `section` into `model`.

    The order of precedence is explicit arguments, `AMENDS_<SECTION>__<NAME>` variables, the settings file, and
    defaults. A further `__` in a name selects a key of a nested model or mapping. Lists may be comma-separated or JSON.
    To read a secret from its own file, as is usual in containers, set `AMENDS_<SECTION>__<NAME>_FILE` to the path.
    An empty variable counts as not set, unless the setting documents a meaning for it.

    If neither a broker nor a console URL is configured, and `amends up` runs in the working directory or above it, the
    Kafka settings are that server's. This applies only to the process's own environment.

    Args:
        env: The environment. None uses `os.environ`.
        file: A TOML file with one table per section. None uses AMENDS_CONFIG_FILE, if it is set.
        beside: The Kafka settings that the caller uses. If they are those of that `amends up`, its application id
            and Redis are the defaults too.

    Raises:
        SettingsWrong: A name is unknown or a value is invalid. The message lists the problems and shows no secrets.
    """
    env = os.environ if env is None else env
    section = section.lower()
    file = file or env.get(FILE_VARIABLE, "").strip()
    table = from_file(file, section, model)
    variables = from_environment(model, section, env)

    def is_in_file(*path: str) -> bool:
        return _contains(table, path) and not _contains(variables, path)

    def display_name(*path: str) -> str:
        """Name a setting as the user wrote it: as a key if it came from the file, otherwise as a variable."""
        for written in _ways_to_write(path):
            if is_in_file(*written):
                return f"{'.'.join(written)} of [{section}] in {file}"
        if len(path) == 1 and path[0] in SHARED and not env.get(_variable(section, *path)):
            return _variable(*path) if _variable(*path) in env else _variable(section, *path)
        return _variable(section, *path)

    def suggestion(near: str, path: tuple[str, ...]) -> str:
        """Format the suggestion `near` in the same style, key or variable, as the misspelt `path`."""
        return near if any(is_in_file(*written) for written in _ways_to_write(path)) else _variable(section, near)

    given: dict[str, Any] = {}
    for source in (table, variables, {name: value for name, value in explicit.items() if value is not None}):
        given = merged(given, with_plain_options(model, source, display_name))
    given = read_secret_files(model, given, lambda name, text: parse_value(model, [name], text), display_name)
    if section != "kafka":
        given = from_dev_server(section, beside, env, file) | given
    elif "bootstrap_servers" in model.model_fields.keys() - given.keys() and (server := usable_dev_server(env, file)):
        found = server.read_section(section)
        if given.get("topic_prefix") not in (None, found.get("topic_prefix")):
            raise SettingsWrong(
                f"{display_name('topic_prefix')} is {given['topic_prefix']!r}, but the `amends up` of {server.project} "
                f"serves {found.get('topic_prefix')!r}: give both the same prefix, or configure a broker"
            )
        announce(server.project, found["bootstrap_servers"])
        given |= found  # another layout of the topics was meant for another broker
    _reject_unknown(model, given, display_name, suggestion)
    _check_tls_files(given, display_name)
    try:
        return model.model_validate(given)
    except ValidationError as error:
        raise SettingsWrong(_format_errors(error, section, display_name, suggestion)) from None


def usable_dev_server(env: Mapping[str, str], file: Path | str | None = None) -> DevServer | None:
    """Return the running `amends up`, unless the environment or the settings file names a broker or a console."""
    server = find_dev_server() if env is os.environ else None
    return server if server is not None and not names_installation(env, file) and server.is_ready() else None


def names_installation(env: Mapping[str, str], file: Path | str | None = None) -> bool:
    """Return whether a broker or a console URL is configured. Raises SettingsWrong."""
    return any(read_setting(*path, env, file) for path in (("kafka", "bootstrap_servers"), ("console", "url")))


def read_setting(section: str, name: str, env: Mapping[str, str], file: Path | str | None = None) -> Any:
    """Return one setting as it is written in the environment or the settings file, or None. Raises SettingsWrong."""
    file = file or env.get(FILE_VARIABLE, "").strip()
    return (from_file(file, section, Section) | from_environment(Section, section, env)).get(name)


def from_dev_server(
    section: str, kafka: BaseModel | None, env: Mapping[str, str], file: Path | str | None = None
) -> dict[str, Any]:
    """Return the values of `section` that `amends up` uses, if it is usable and `kafka` names its ledger."""
    server = usable_dev_server(env, file) if kafka else None
    if server is None:
        return {}
    its = server.read_section("kafka")
    is_same = all(getattr(kafka, name) == its.get(name) for name in ("bootstrap_servers", "topic_prefix"))
    return server.read_section(section) if is_same else {}


def from_environment(model: type[BaseModel], section: str, env: Mapping[str, str]) -> dict[str, Any]:
    """Return the nested values of `section` in `env`. A section's own `MODE` takes precedence over AMENDS_MODE.

    Raises:
        SettingsWrong: A variable belongs to no known section, or puts a setting of `section` in another one.
    """
    shared: dict[str, Any] = {}
    values: dict[str, Any] = {}
    for variable in sorted(env):
        path = path_of(variable, env[variable])
        if path is None or is_unset(path, env[variable]):
            continue
        if len(path) == 1:
            if path[0] in model.model_fields:
                shared[path[0]] = parse_value(model, path, env[variable])
        elif path[0] == section:
            values = merged(values, _nest_under(path[1:], parse_value(model, path[1:], env[variable])))
        elif is_misplaced(path[1], path[0], section, model.model_fields):
            meant = _variable(path[1]) if path[1] in SHARED else _variable(section, *path[1:])
            raise SettingsWrong(f"unknown setting {variable}{did_you_mean(meant)}")
    return shared | values


def from_file(file: Path | str | None, section: str, model: type[BaseModel]) -> dict[str, Any]:
    """Return the table of `section` in a TOML file, over the top-level settings that `model` has.

    Raises:
        SettingsWrong: The file is unreadable, has an unknown table, or has a setting of `model` in the wrong place.
    """
    if not file:
        return {}
    try:
        tables = read_tables(file)
    except UnreadableFileError as error:
        raise SettingsWrong(f"cannot read the settings file: {error}") from None
    fields = model.model_fields
    for name, table in tables.items():
        if name not in SHARED:
            _check_table(file, name, table)
            for key in table:
                if is_misplaced(key, name, section, fields):
                    destination = "above the first table" if key in SHARED else f"to [{section}]"
                    raise SettingsWrong(
                        f"{key} of [{name}] in {file} is not a setting of that table: move it {destination}"
                    )
    if section == "compensator" and "mode" in tables.get("processor", ()):
        log.warning("mode of [processor] in %s does not apply to compensators: move it above the first table", file)
    values = {name: tables[name] for name in SHARED if name in tables and name in fields} | tables.get(section, {})
    return {
        name: parse_value(model, [name], value) if isinstance(value, str) else value for name, value in values.items()
    }


def _check_table(file: Path | str, name: str, table: object) -> None:
    if name in SECTIONS:
        if not isinstance(table, dict):
            raise SettingsWrong(f"[{name}] in {file} must be a table")
    elif isinstance(table, dict):
        raise SettingsWrong(f"the settings file {file} has an unknown table [{name}]{nearest(name.lower(), SECTIONS)}")
    else:
        raise SettingsWrong(
            f"the settings file {file} has {name} outside a table, where only {', '.join(SHARED)} may be: put it in "
            f"its section, one of {', '.join(sorted(SECTIONS))}"
        )


def _check_tls_files(given: Mapping[str, Any], display_name: Callable[..., str]) -> None:
    """Check the certificate and key files, which the TLS libraries open themselves."""
    for path, value in leaves(given):
        if isinstance(value, str) and path[-1].endswith(("_location", ".location")):
            try:
                check_pem_encoding(value)
            except UnreadableFileError as error:
                raise SettingsWrong(f"{display_name(*path)}: {error}") from None


def merged(lower: Mapping[str, Any], upper: Mapping[str, Any]) -> dict[str, Any]:
    """Merge two mappings recursively. Values in `upper` take precedence."""
    result = dict(lower)
    for name, value in upper.items():
        below = result.get(name)
        result[name] = merged(below, value) if isinstance(below, Mapping) and isinstance(value, Mapping) else value
    return result


def _nest_under(path: list[str], value: Any) -> dict[str, Any]:
    return {path[0]: value if len(path) == 1 else _nest_under(path[1:], value)}


def _variable(section: str, *path: str) -> str:
    return PREFIX + "__".join((section, *path)).upper().replace(".", "_")


def _ways_to_write(path: tuple[str, ...]) -> Iterator[tuple[str, ...]]:
    """Yield each way to write a setting. A client option may be top-level or in `options`, with `.` or `_`."""
    yield path
    if len(path) == 1:
        spellings = dict.fromkeys((path[0], path[0].replace(".", "_")))
        yield from ((name,) for name in spellings)
        yield from (("options", name) for name in spellings)
        yield tuple(path[0].split("."))  # TOML reads an unquoted name with dots as nested tables


def _contains(values: Mapping[str, Any], path: tuple[str, ...]) -> bool:
    below = values.get(path[0])
    return path[0] in values and (len(path) == 1 or (isinstance(below, Mapping) and _contains(below, path[1:])))


def _reject_unknown(
    model: type[BaseModel],
    given: Mapping[str, Any],
    display_name: Callable[..., str],
    suggestion: Callable[[str, tuple[str, ...]], str],
) -> None:
    # A model that treats extra names as client options (KafkaSettings) rejects the invalid ones itself.
    if "options" in model.model_fields:
        return
    unknown = [name for name in given if name not in model.model_fields]
    if unknown:
        messages: list[str] = []
        for name in unknown:
            near = get_close_matches(name.lower(), list(model.model_fields), n=1, cutoff=NEAR)
            messages.append(
                f"unknown setting {display_name(name)}{did_you_mean(suggestion(near[0], (name,)) if near else '')}"
            )
        raise SettingsWrong("; ".join(messages))


def _format_errors(
    error: ValidationError,
    section: str,
    display_name: Callable[..., str],
    suggestion: Callable[[str, tuple[str, ...]], str],
) -> str:
    # Leave out the value, because it may be a secret.
    messages: list[str] = []
    for problem in error.errors(include_input=False, include_url=False):
        where = _format_location(problem["loc"], section, display_name)
        asked = ""
        misfit = problem.get("ctx", {}).get("error")
        if isinstance(misfit, SettingsMisfit) and misfit.about:
            where = ", ".join(display_name(name) for name in misfit.about)
            asked = did_you_mean(suggestion(misfit.near, misfit.about[:1]) if misfit.near else "")
        messages.append(f"{where}: {problem['msg'].removeprefix('Value error, ')}{asked}")
    return "; ".join(messages)


def _format_location(location: tuple[int | str, ...], section: str, display_name: Callable[..., str]) -> str:
    """Name the location of a validation error: a setting, a list item, or the section if several settings conflict."""
    path = tuple(takewhile(lambda part: isinstance(part, str), location))
    if not path:
        return f"{PREFIX}{section.upper()}__…"
    items = "".join(f", item {part + 1}" for part in location[len(path) :] if isinstance(part, int))
    return display_name(*path) + items
