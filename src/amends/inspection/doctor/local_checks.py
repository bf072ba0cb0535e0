"""The checks that need no Kafka: settings, mode, the schema registry, Redis, PostgreSQL and the console."""

from __future__ import annotations

import asyncio
import json
import os
from contextlib import suppress

from amends.common.config.loader import load_settings
from amends.common.errors import SettingsWrong
from amends.common.extras import install_command
from amends.common.http_requests import NoResponseError, send_request
from amends.console.cli.exit_codes import Stop
from amends.console.client.http import ApiConnection
from amends.console.client.messages import Reply, Session
from amends.console.commands.config import sections
from amends.console.settings import SECTION as CONSOLE
from amends.console.settings import ConsoleSettings
from amends.inspection.doctor.findings import Finding, Status
from amends.integrations.postgres.settings import URL as POSTGRES_URL
from amends.integrations.postgres.settings import PostgresSettings, load_urls
from amends.kafka.schema_registry.lifecycle import open_schema_registry
from amends.producers.settings import ProducerSettings

REQUEST_S = 5
_RESPONSE_BYTES_MAX = 65_536


def check_settings(bootstrap_servers: str | None) -> Finding:
    problems: dict[str, None] = {}
    for name, model in sorted(sections().items()):
        try:
            load_settings(model, name, os.environ, bootstrap_servers=bootstrap_servers if name == "kafka" else None)
        except SettingsWrong as wrong:
            problems[str(wrong)] = None
    if problems:
        return Finding("settings", Status.FAILED, "\n".join(problems))
    return Finding("settings", Status.OK, "the settings of this process are valid")


def check_mode() -> Finding:
    mode = load_settings(ProducerSettings, "producer").mode
    if mode == "enforce":
        return Finding("mode", Status.OK, "enforce: failed workflows are undone")
    return Finding("mode", Status.WARNING, f"{mode}: nothing is undone", "Set AMENDS_MODE=enforce for all components.")


def check_schema_registry() -> Finding:
    registry = open_schema_registry(learns=False)
    if registry is None:
        return Finding("schema_registry", Status.SKIPPED, "AMENDS_SCHEMA_REGISTRY__URL is not set")
    if problem := registry.try_learn(REQUEST_S * 1000):
        advice = "Check AMENDS_SCHEMA_REGISTRY__URL and the credentials; `amends schemas check` gives details."
        return Finding("schema_registry", Status.FAILED, problem, advice)
    return Finding("schema_registry", Status.OK, "it answers and has all schemas")


def check_redis() -> Finding:
    try:
        from amends.compensators.redis.client import close_client, create_redis_client
        from amends.compensators.redis.config import URL, parse_redis_address
        from amends.compensators.redis.registry import RedisRegistry, RegistryUnusable
        from amends.compensators.redis.server_check import NoAnswer
        from amends.compensators.settings import CompensatorSettings
    except ModuleNotFoundError:
        return Finding("redis", Status.SKIPPED, f"the check needs an extra: {install_command('compensators')}")
    settings = load_settings(CompensatorSettings, "compensator")
    address = parse_redis_address(settings) if "redis_url" in settings.model_fields_set else None
    if address is None:
        return Finding("redis", Status.SKIPPED, f"{URL} is not set")

    async def ask() -> list[str]:
        client = create_redis_client(address)
        registry = RedisRegistry(client, prefix=settings.registry_prefix)
        try:
            return await registry.check(reads_settings=settings.redis_check == "read")
        finally:
            await registry.close()
            await close_client(client)

    try:
        found = asyncio.run(ask())
    except RegistryUnusable as unusable:
        return Finding("redis", Status.FAILED, str(unusable))
    warnings = "\n".join(found)
    if any(isinstance(each, NoAnswer) for each in found):
        return Finding("redis", Status.FAILED, warnings, f"Start Redis, or correct {URL}.")
    return Finding("redis", Status.WARNING if warnings else Status.OK, warnings or "it answers and accepts claims")


def check_postgres() -> Finding:
    if load_settings(PostgresSettings, "postgres").url is None:
        return Finding("postgres", Status.SKIPPED, f"{POSTGRES_URL} is not set")
    from amends.integrations.postgres.checks import check_database
    from amends.integrations.postgres.database import connect

    reports = []
    for url in load_urls():
        with connect(url) as database:
            reports.append(check_database(database))
    problems = [f"{report.database}: {line}" for report in reports for line in report.problems]
    warnings = [f"{report.database}: {line}" for report in reports for line in report.warnings]
    status = Status.FAILED if problems else Status.WARNING if warnings else Status.OK
    return Finding(
        "postgres", status, "\n".join([*problems, *warnings]) or "all tables are covered, and can be restored"
    )


_UNLIMITED = Finding(
    "console",
    Status.WARNING,
    "one operator can roll back any amount, because the two-person rule applies only to rewinds",
    "Set AMENDS_CONSOLE__LIMIT_ALL_ROLLBACKS=true for the console.",
)


def check_console() -> Finding:
    settings = load_settings(ConsoleSettings, CONSOLE)
    if (url := settings.url) is None and settings.has_login and not settings.limit_all_rollbacks:
        return _UNLIMITED
    if url is None:
        return Finding("console", Status.SKIPPED, "AMENDS_CONSOLE__URL is not set")
    advice = "Start `amends console`, or correct AMENDS_CONSOLE__URL. A login proxy must let /healthz pass."
    try:
        health = json.loads(send_request(f"{url}/healthz", timeout_s=REQUEST_S, bytes_max=_RESPONSE_BYTES_MAX).body)
        is_healthy = health["healthy"]
        reason = health["reason"]
    except NoResponseError as error:
        return Finding("console", Status.FAILED, f"no answer from {url} ({error})", advice)
    except (ValueError, KeyError, TypeError):
        return Finding("console", Status.FAILED, f"{url} does not answer as an amends console does", advice)
    if not is_healthy:
        return Finding("console", Status.WARNING, f"{url} is not up to date: {reason}", "See the console's log.")
    with suppress(Stop):  # without a valid token, a console with a login does not tell
        session = ApiConnection(url, settings.token).get(Reply[Session], "/session", {}).data
        if session.method != "local" and not session.limit_all_rollbacks:
            return _UNLIMITED
    return Finding("console", Status.OK, f"{url} is up to date")
