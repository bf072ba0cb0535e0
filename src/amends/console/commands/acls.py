"""`amends acls`: prints the minimal Kafka ACLs of each component, as kafka-acls commands or as JSON."""

from __future__ import annotations

import shlex
from collections.abc import Iterator, Mapping, Sequence
from typing import Annotated

import typer
from pydantic import BaseModel

from amends.common.config.loader import load_settings
from amends.console.cli.exit_codes import USAGE, Stop
from amends.console.cli.options import AsJson, EngineName, Kafka
from amends.console.cli.output import show_json
from amends.console.commands.config import sections
from amends.kafka.access.acls import Acl, AclRole, engine_change_acls, required_acls
from amends.kafka.settings import KafkaSettings
from amends.schemas.topics import TRANSACTIONS

app = typer.Typer()

PARTS = ", ".join(AclRole)


@app.callback(invoke_without_command=True)
def acls(
    part: Annotated[list[AclRole] | None, typer.Option("--part", help="Only this component. May be repeated.")] = None,
    principal: Annotated[
        list[str] | None,
        typer.Option(
            "--principal",
            metavar="PART=PRINCIPAL",
            help="The principal of a component, such as processor=User:CN=amends. Default: User:amends-PART.",
        ),
    ] = None,
    lane: Annotated[
        list[str] | None,
        typer.Option("--lane", help="A lane that the compensator serves. May be repeated. Default: all lanes."),
    ] = None,
    as_json: AsJson = False,
    kafka: Kafka = None,
    engine: Annotated[EngineName | None, typer.Option("--engine", help="Override AMENDS_PROCESSOR__ENGINE.")] = None,
    rebuild: Annotated[
        bool,
        typer.Option("--refold", help="Only the extra ACLs that a processor needs once, to switch to this engine."),
    ] = False,
    command_config: Annotated[
        str | None,
        typer.Option(
            "--command-config",
            metavar="FILE",
            help="The properties file that kafka-acls uses to connect to a secured cluster.",
        ),
    ] = None,
) -> None:
    """Print the minimal Kafka ACLs for each component.

    They follow from the current settings; the command does not contact Kafka. To apply them, a cluster administrator
    runs `amends acls | sh` with kafka-acls on the PATH. The combined role `serve` needs `--part serve`.
    """
    settings = load_settings(KafkaSettings, "kafka", bootstrap_servers=kafka)
    lanes = _check_lanes(lane, settings)
    principals = _principals(principal or ())
    application_id, engine_set = _processor()
    chosen = engine_set if engine is None else engine.value
    if rebuild:
        beside = engine_change_acls(settings, application_id=application_id, engine=chosen)
        granted = [(principals[AclRole.PROCESSOR], right) for right in beside]
    else:
        granted = [
            (principals[each], right)
            for each in part or [role for role in AclRole if role is not AclRole.SERVE]
            for right in required_acls(each, settings, application_id=application_id, lanes=lanes, engine=chosen)
        ]
    if as_json:
        show_json([_document(whom, right) for whom, right in granted])
        return
    for whom, right in granted:
        typer.echo(" ".join(_command(settings, whom, right, command_config)))


def _document(principal: str, right: Acl) -> dict[str, object]:
    return {
        "principal": principal,
        "resource": right.resource.value,
        "name": right.name,
        "pattern": _pattern(right),
        "operations": [operation.value for operation in right.operations],
    }


def _command(settings: KafkaSettings, principal: str, right: Acl, command_config: str | None) -> Iterator[str]:
    yield from ("kafka-acls", "--bootstrap-server", shlex.quote(settings.bootstrap_servers), "--add")
    if command_config is not None:
        yield from ("--command-config", shlex.quote(command_config))
    yield from ("--allow-principal", shlex.quote(principal))
    for operation in right.operations:
        yield from ("--operation", operation.value)
    yield from (f"--{right.resource}", shlex.quote(right.name))
    if right.prefixed:
        yield from ("--resource-pattern-type", _pattern(right))


def _pattern(right: Acl) -> str:
    return "prefixed" if right.prefixed else "literal"


def _check_lanes(lanes: Sequence[str] | None, settings: KafkaSettings) -> Sequence[str] | None:
    for lane in lanes or ():
        if lane not in settings.lanes:
            raise Stop(f"unknown lane {lane!r}: the lanes are {', '.join(settings.lanes)} (AMENDS_KAFKA__LANES)", USAGE)
    return lanes or None


def _principals(given: Sequence[str]) -> Mapping[AclRole, str]:
    principals = {part: f"User:amends-{part.value}" for part in AclRole}
    for text in given:
        name, _, principal = text.partition("=")
        if name not in list(AclRole) or ":" not in principal:
            raise Stop(
                f"--principal {text!r} is not PART=TYPE:NAME, such as processor=User:p. PART is one of: {PARTS}", USAGE
            )
        principals[AclRole(name)] = principal
    return principals


def _processor() -> tuple[str, str]:
    """Return the processor's application id and engine, or the defaults if its package is not installed."""
    model: type[BaseModel] | None = sections().get("processor")
    found = load_settings(model, "processor") if model is not None else None
    return getattr(found, "application_id", "amends-processor"), getattr(found, "engine", TRANSACTIONS)
