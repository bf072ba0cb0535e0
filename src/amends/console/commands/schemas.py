"""`amends schemas`: prints and checks this version's Avro schemas, and manages them in the schema registry."""

from __future__ import annotations

import json
from collections.abc import Callable
from typing import Annotated

import typer

from amends.common.config.loader import load_settings
from amends.console.cli.exit_codes import FAILED, NEEDS_ATTENTION, NOT_FOUND, USAGE, Stop
from amends.console.cli.options import AsJson
from amends.console.cli.output import show_json, show_table
from amends.kafka.schema_registry.client import SchemaRegistryClient
from amends.kafka.schema_registry.responses import SchemaRegistryAway, SchemaRegistryFault
from amends.kafka.schema_registry.settings import SECTION, SchemaRegistrySettings
from amends.kafka.schema_registry.subjects import LEVEL, Subject, examine, register
from amends.schemas.serialization.codec import ON_TOPICS, RECORDS, WIRE_NAMES, schema_of
from amends.schemas.serialization.released_schemas import incompatibilities, released, released_versions

app = typer.Typer(no_args_is_help=True, help="Print and check the Avro schemas, and manage them in a schema registry.")

NO_REGISTRY = "no schema registry is configured (AMENDS_SCHEMA_REGISTRY__URL)"


@app.callback()
def schemas() -> None:
    """Print and check the Avro schemas, and manage them in a schema registry."""


@app.command("show")
def show(
    record: Annotated[str, typer.Argument(help="The record's name, such as DeadLetter, Incident or StepEvent.")],
    release: Annotated[
        str | None, typer.Option(help="Print the schema of this earlier release instead of the current one.")
    ] = None,
) -> None:
    """Print a record's Avro schema as JSON. Needs no connection."""
    if release is not None and release not in released_versions():
        raise Stop(f"no schemas of release {release!r}: the releases are {', '.join(released_versions())}", NOT_FOUND)
    known = {WIRE_NAMES[each]: schema_of(each) for each in RECORDS} if release is None else released(release)
    wanted = record.casefold().removeprefix("amends.").replace("-", "").replace("_", "")
    for name, schema in known.items():
        if name.casefold() == wanted:
            typer.echo(json.dumps(schema, indent=2))
            return
    raise Stop(f"no record is named {record!r}: the records are {', '.join(sorted(known))}", NOT_FOUND)


@app.command("check")
def check(as_json: AsJson = False) -> None:
    """Check that this version can read the records of every release.

    If a schema registry is configured, also check that it has this version's schemas and no incompatible ones. Exits
    with code 4 if there is a problem.
    """
    versions = released_versions()
    current = {WIRE_NAMES[record]: schema_of(record) for record in RECORDS}
    problems = [
        {"version": version, "problem": problem}
        for version in versions
        for name, older in released(version).items()
        for problem in (incompatibilities(older, current[name]) if name in current else [f"{name} was removed"])
    ]
    settings = load_settings(SchemaRegistrySettings, SECTION)
    subjects = _asked(settings, examine) if settings.is_set else []
    wrong = [subject for subject in subjects if subject.problems]
    if as_json:
        found = {"records": list(current), "released": versions, "problems": problems}
        show_json({**found, "registry_asked": settings.is_set, "subjects": subjects})
    else:
        if problems:
            show_table(["version", "problem"], [tuple(p.values()) for p in problems], none="")
        else:
            typer.echo(f"{len(RECORDS)} record types; releases: {', '.join(versions) or 'none yet'}; all can be read")
        if not settings.is_set:
            typer.echo(f"{NO_REGISTRY}, so the registry check was skipped")
        _say(subjects)
    if problems or wrong:
        raise typer.Exit(NEEDS_ATTENTION)


@app.command("register")
def register_schemas(as_json: AsJson = False) -> None:
    """Register missing schemas and set their subjects to FULL_TRANSITIVE.

    If a schema is incompatible with a registered one, nothing is changed and the exit code is 4. The command is safe to
    repeat.
    """
    settings = _settings()
    subjects = _asked(settings, register)
    if as_json:
        show_json({"subjects": subjects})
    else:
        _say(subjects)
    if any(subject.problems for subject in subjects):
        raise typer.Exit(NEEDS_ATTENTION)


@app.command("list")
def list_schemas(as_json: AsJson = False) -> None:
    """List amends' subjects in the schema registry."""
    subjects = _asked(_settings(), examine)
    if as_json:
        show_json({"subjects": subjects})
        return
    show_table(
        ["subject", "id", "version", "all versions", "compatibility"],
        [
            (s.subject, _or_dash(s.id), _or_dash(s.version), ", ".join(map(str, s.versions)), s.compatibility or "—")
            for s in subjects
        ],
        none="",
    )


def _settings() -> SchemaRegistrySettings:
    settings = load_settings(SchemaRegistrySettings, SECTION)
    if not settings.is_set:
        raise Stop(NO_REGISTRY, USAGE)
    return settings


def _asked(settings: SchemaRegistrySettings, ask: Callable[[SchemaRegistryClient], list[Subject]]) -> list[Subject]:
    """Run `ask` against the schema registry and return its result. Raises Stop or SettingsWrong."""
    try:
        with SchemaRegistryClient(settings) as client:
            return ask(client)
    except SchemaRegistryAway as away:
        raise Stop(f"the schema registry {away}", FAILED) from away
    except SchemaRegistryFault as fault:  # a configuration problem: credentials, trusted certificates or the URL
        raise Stop(f"the schema registry {fault}", USAGE) from fault


def _say(subjects: list[Subject]) -> None:
    wrong = [(subject.subject, problem) for subject in subjects for problem in subject.problems]
    if wrong:
        show_table(["subject", "problem"], wrong, none="")
    elif subjects:
        typer.echo(f"the schema registry has all {len(ON_TOPICS)} schemas; each subject is {LEVEL}")


def _or_dash(number: int | None) -> str:
    return "—" if number is None else str(number)
