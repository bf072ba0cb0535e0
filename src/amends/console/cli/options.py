"""Options that several commands share."""

from __future__ import annotations

import time
from contextlib import suppress
from datetime import UTC, datetime
from enum import StrEnum
from typing import Annotated

import typer

from amends.common.errors import SettingsWrong
from amends.console.cli.exit_codes import USAGE, Stop
from amends.console.views.lists.period import InvalidFilterError, Period
from amends.schemas.inputs.durations import parse_duration
from amends.schemas.inputs.settings_file import file_setting
from amends.schemas.inputs.text_files import UnreadableFileError
from amends.schemas.topics import FAUST, TRANSACTIONS


class EngineName(StrEnum):
    """The processor engines that `--engine` accepts."""

    TRANSACTIONS = TRANSACTIONS
    FAUST = FAUST


AsJson = Annotated[bool, typer.Option("--json", help="Print JSON instead of text.")]
Kafka = Annotated[
    str | None, typer.Option("--kafka", metavar="HOST:PORT", help="Override the configured Kafka bootstrap servers.")
]
Limit = Annotated[int, typer.Option("--limit", min=1, help="Show at most this many rows, newest first.")]
Check = Annotated[bool, typer.Option("--check", help="Exit with code 4 if anything is listed. Useful for monitoring.")]


def duration_ms(option: str, text: str) -> float:
    """Convert an option's value, such as "30s" or "0", to milliseconds. Raises Stop."""
    try:
        return 0 if text.strip() == "0" else parse_duration(text)
    except ValueError:
        raise Stop(f"{option}: {text!r} is not a time such as 30s, 2h or 3d", USAGE) from None


def since_ms(text: str | None, option: str = "--since") -> int | None:
    """Convert an age ("1h30m", "3d") or an ISO date-time to epoch milliseconds. Says so if it assumes UTC.

    Raises:
        typer.BadParameter: The text is neither an age nor a date.
    """
    if text is None:
        return None
    with suppress(ValueError):
        return max(0, int(time.time() * 1000) - round(parse_duration(text)))
    try:
        at = datetime.fromisoformat(text.strip().upper())
    except ValueError:
        raise typer.BadParameter(f"{text!r} is neither an age such as 2h or 3d nor a date such as 2026-11-30") from None
    if at.tzinfo is None:
        at = at.replace(tzinfo=UTC)
        typer.echo(f"{option} has no time zone and is read as UTC: {at.isoformat()}", err=True)
    return max(0, int(at.timestamp() * 1000))


Since = Annotated[
    str | None,
    typer.Option(
        "--since", metavar="AGE|DATE", help="Only from this time on: an age (2h, 3d) or a UTC date (2026-11-30T12:00)."
    ),
]
Until = Annotated[
    str | None, typer.Option("--until", metavar="AGE|DATE", help="Only before this time, given as for --since.")
]
AsCsv = Annotated[bool, typer.Option("--csv", help="Print CSV instead of text.")]


def parse_period_options(since: str | None, until: str | None) -> Period:
    """Read `--since` and `--until`. Raises typer.BadParameter."""
    try:
        return Period(since_ms(since), since_ms(until, "--until"))
    except InvalidFilterError as error:
        raise typer.BadParameter(str(error)) from None


def _configured_engine(context: typer.Context, engine: EngineName) -> str:
    """Return the settings file's engine if neither the option nor its variable is set."""
    source = context.get_parameter_source("engine")
    if source is None or source.name != "DEFAULT":
        return engine
    try:
        name = str(file_setting("processor", "engine") or engine).strip().lower()
    except UnreadableFileError as error:
        raise SettingsWrong(f"cannot read the settings file: {error}") from None
    if name not in tuple(EngineName):
        raise SettingsWrong(f"engine of [processor] in the settings file must be {' or '.join(EngineName)}")
    return EngineName(name)


Engine = Annotated[
    EngineName,
    typer.Option(
        "--engine",
        envvar="AMENDS_PROCESSOR__ENGINE",
        case_sensitive=False,
        callback=_configured_engine,
        help="The engine that the processors run. The faust engine has its own changelog topic.",
    ),
]
