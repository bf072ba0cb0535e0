"""The `amends doctor` command."""

from __future__ import annotations

import logging
from collections import Counter
from typing import Annotated

import typer

from amends.console.cli.exit_codes import NEEDS_ATTENTION
from amends.console.cli.options import AsJson, Engine, EngineName, Kafka
from amends.console.cli.output import show_json
from amends.inspection.doctor.findings import Finding, Status
from amends.kafka.client.options import logger as client_logger
from amends.schemas.inputs.durations import parse_duration
from amends.schemas.text import escape_line, escape_lines

app = typer.Typer(add_completion=False)

_COLOURS = {Status.OK: "green", Status.WARNING: "yellow", Status.FAILED: "red", Status.SKIPPED: None}
_NAME_WIDTH = 28
_INDENT = " " * (_NAME_WIDTH + 10)


@app.command()
def doctor(
    no_canary: Annotated[bool, typer.Option("--no-canary", help="Run no canary workflow.")] = False,
    timeout: Annotated[
        str, typer.Option("--timeout", metavar="DURATION", help="How long a canary may take, such as 30s.")
    ] = "30s",
    as_json: AsJson = False,
    kafka: Kafka = None,
    engine: Engine = EngineName.TRANSACTIONS,
) -> None:
    """Check a deployment end to end, and say what to do about each problem.

    On each lane, a canary workflow fails on purpose and a compensator undoes its harmless step.

    Exit codes: 0 no check failed (warnings are allowed), 2 invalid options, 4 a check failed.
    """
    from amends.inspection.doctor.examination import examine  # slow to import, and `amends --help` loads this module

    timeout_ms = _parse_timeout(timeout)
    client_logger.setLevel(logging.CRITICAL)  # it repeats connection errors, which the findings report once
    findings = []
    for finding in examine(kafka, engine, canary_ms=None if no_canary else timeout_ms):
        findings.append(finding)
        if not as_json:
            _show(finding)
    counts = Counter(finding.status for finding in findings)
    if as_json:
        show_json({"ok": not counts[Status.FAILED], "checks": findings})
    else:
        typer.echo("\n" + ", ".join(f"{counts[status]} {status}" for status in Status))
    if counts[Status.FAILED]:
        raise typer.Exit(NEEDS_ATTENTION)


def _parse_timeout(text: str) -> int:
    try:
        timeout_ms = round(parse_duration(text))
    except ValueError:
        timeout_ms = 0
    if not 1_000 <= timeout_ms <= 3_600_000:
        raise typer.BadParameter(f"{text!r} is not a duration from 1s to 1h, such as 30s", param_hint="--timeout")
    return timeout_ms


def _show(finding: Finding) -> None:
    name = escape_line(f"{finding.check} ({finding.lane})" if finding.lane else finding.check)
    status = typer.style(f"{finding.status:<8}", fg=_COLOURS[finding.status])
    text = "\n".join(filter(None, (finding.detail, finding.advice)))
    typer.echo(f"{status} {name:<{_NAME_WIDTH}} {escape_lines(text, _INDENT)}")
