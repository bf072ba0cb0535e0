"""The console's settings: `AMENDS_CONSOLE__<NAME>`, or the `[console]` table of the settings file."""

from __future__ import annotations

import re
from decimal import Decimal
from pathlib import Path
from typing import Annotated

from pydantic import Field, SecretStr, field_validator

from amends.console.access_settings import AccessSettings
from amends.schemas.rules.amounts import is_currency

SECTION = "console"

_URL = re.compile(r"https?://([\w.-]+|\[[0-9a-fA-F:]+\])(:(?P<port>\d{1,5}))?/?", re.ASCII)


class ConsoleSettings(AccessSettings):
    """Settings of `amends console`, and of the commands that use its API. Durations are in milliseconds."""

    url: str | None = None
    """The address of a console. If set, operator commands use its API and need no access to Kafka."""
    token: SecretStr | None = None
    """The API token that operator commands send to `url`."""

    host: str = Field(default="127.0.0.1", min_length=1)
    """The address on which the console listens."""
    port: int = Field(default=8470, ge=0, le=65_535)
    """The port on which the console listens; 0 picks a free port and logs it."""
    database: Path | SecretStr | None = None
    """A SQLite file, or a `postgresql://` URL that several consoles share. Default: the file
    `.amends/console-<topic prefix>.db` in the working directory."""

    rewind_alone_workflows_max: int = Field(default=1_000, ge=0)
    """How many workflows one person may rewind within 24 hours. More need a second person."""
    rewind_alone_amounts_max: dict[str, Annotated[Decimal, Field(ge=0)]] = Field(default_factory=dict)
    """How much one person may rewind within 24 hours, by currency: `{"EUR": 5000, "JPY": 800000}`. More needs a second
    person. The key `default` applies to each currency that is not listed, and is 10000 unless it is given."""
    limit_all_rollbacks: bool = False
    """Apply the two limits above to every rollback of successful workflows through this console, and not only to
    rewinds. Running workflows are always stopped at once."""

    @field_validator("rewind_alone_amounts_max")
    @classmethod
    def _are_currencies(cls, amounts: dict[str, Decimal]) -> dict[str, Decimal]:
        if wrong := [name for name in amounts if not is_currency(name.upper())]:
            raise ValueError(f"expected currency codes such as EUR, or the key default, but got {wrong[0]!r}")
        return {name.upper(): amount for name, amount in amounts.items()}

    @field_validator("database", mode="before")
    @classmethod
    def _hide_url(cls, database: object) -> object:
        text = database.get_secret_value() if isinstance(database, SecretStr) else database
        if not isinstance(text, str):
            return database
        if text.strip().startswith(("postgresql://", "postgres://")):
            return SecretStr(text.strip())
        if "://" in text or "password=" in text:
            raise ValueError("expected the path of a SQLite file, or a URL that starts with postgresql://")
        return Path(text)

    @field_validator("url")
    @classmethod
    def _is_address(cls, url: str | None) -> str | None:
        if url is None:
            return None
        found = _URL.fullmatch(url.strip())
        if found is None or int(found["port"] or 0) > 65_535:
            raise ValueError("expected a URL of the form http(s)://HOST[:PORT], without credentials or a path")
        return found[0].rstrip("/")

    @field_validator("token")
    @classmethod
    def _is_one_word(cls, token: SecretStr | None) -> SecretStr | None:
        if token is None:
            return None
        text = token.get_secret_value().strip()
        if not re.fullmatch("[!-~]+", text):
            raise ValueError("the token is blank, or contains whitespace or a non-ASCII character")
        return SecretStr(text)
