"""`amends tokens`: creates, lists and revokes the console's API tokens."""

from __future__ import annotations

import re
from pathlib import Path
from typing import Annotated

import typer

from amends.common.clock import wall_ms
from amends.common.config.loader import load_settings
from amends.console.access_settings import Role
from amends.console.auth.tokens import (
    LOGIN_NAME,
    NAME_PATTERN,
    StoredToken,
    edit_tokens,
    generate_token,
    hash_token,
    read_tokens,
)
from amends.console.cli.exit_codes import NOT_FOUND, USAGE, Stop
from amends.console.cli.options import AsJson
from amends.console.cli.output import format_timestamp, show_json, show_note, show_table
from amends.console.settings import ConsoleSettings
from amends.schemas.inputs.durations import parse_duration

LIFETIME_MAX_MS = 3_650 * 86_400_000

app = typer.Typer(no_args_is_help=True, help="Create, list and revoke the console's API tokens.")

Name = Annotated[str, typer.Argument(help="The token's name. Its decisions are recorded as token:NAME.")]
File = Annotated[Path | None, typer.Option("--file", help="Override AMENDS_CONSOLE__TOKENS_FILE.")]


@app.command("create")
def create(
    name: Name,
    roles: Annotated[list[Role], typer.Option("--role", case_sensitive=False, help="A role. May be repeated.")],
    valid_for: Annotated[
        str | None, typer.Option("--valid-for", metavar="DURATION", help="Expire after this time, such as 90d.")
    ] = None,
    file: File = None,
    as_json: AsJson = False,
    lanes: Annotated[list[str] | None, typer.Option("--lane", help="Act only in this lane. May be repeated.")] = None,
) -> None:
    """Create a token and print it once. The file keeps only its hash."""
    if not re.fullmatch(NAME_PATTERN, name) or name.lower() == LOGIN_NAME:
        raise Stop(
            f"invalid token name {name!r}: use up to 64 letters, digits and . _ @ -, starting with a letter or digit. "
            f"The name {LOGIN_NAME!r} is reserved",
            USAGE,
        )
    secret = generate_token()
    now_ms = wall_ms()
    token = StoredToken(
        name=name,
        roles=tuple(dict.fromkeys(roles)),
        lanes=tuple(lanes or ()),
        sha256=hash_token(secret),
        created_at_ms=now_ms,
        expires_at_ms=None if valid_for is None else now_ms + _parse_lifetime_ms(valid_for),
    )
    with edit_tokens(_find_file(file)) as tokens:
        if any(other.name.lower() == name.lower() for other in tokens):
            raise Stop(f"a token named {name!r} already exists: revoke it first, or choose another name", USAGE)
        tokens.append(token)
    if as_json:
        show_json({**_describe(token), "token": secret})
    else:
        typer.echo(secret)
        show_note("This token is not shown again. Send it as `Authorization: Bearer`, or set AMENDS_CONSOLE__TOKEN.")


@app.command("list")
def list_tokens(file: File = None, as_json: AsJson = False) -> None:
    """List the tokens with their roles and expiry."""
    tokens = read_tokens(_find_file(file))
    if as_json:
        show_json([_describe(token) for token in tokens])
        return
    rows = [
        (
            token.name,
            ", ".join(token.roles) + (f" in {', '.join(token.lanes)}" if token.lanes else ""),
            format_timestamp(token.created_at_ms),
            "never" if token.expires_at_ms is None else format_timestamp(token.expires_at_ms),
        )
        for token in tokens
    ]
    show_table(["name", "roles", "created", "expires"], rows, none="no tokens")


@app.command("revoke")
def revoke(name: Name, file: File = None) -> None:
    """Revoke a token. A running console refuses it from the next request on."""
    path = _find_file(file)
    with edit_tokens(path) as tokens:
        kept = [token for token in tokens if name.lower() not in (token.name.lower(), token.identity.name.lower())]
        if len(kept) == len(tokens):
            raise Stop(f"{path} has no token named {name!r}", NOT_FOUND)
        tokens[:] = kept
    typer.echo(f"revoked {name}")


def _find_file(given: Path | None) -> Path:
    path = given or load_settings(ConsoleSettings, "console").tokens_file
    if path is None:
        raise Stop("no tokens file is configured: set AMENDS_CONSOLE__TOKENS_FILE, or give --file", USAGE)
    return path


def _parse_lifetime_ms(text: str) -> int:
    try:
        lifetime_ms = parse_duration(text)
    except ValueError as error:
        raise Stop(f"--valid-for: {error}", USAGE) from None
    if not 0 < lifetime_ms <= LIFETIME_MAX_MS:
        raise Stop(f"--valid-for must be more than zero and at most 3650d, not {text!r}", USAGE)
    return round(lifetime_ms)


def _describe(token: StoredToken) -> dict[str, object]:
    return token.model_dump(exclude={"sha256"})
