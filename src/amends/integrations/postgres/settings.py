"""Where the compensator and the commands find the databases, read from `AMENDS_POSTGRES__<NAME>`."""

from __future__ import annotations

from pydantic import SecretStr

from amends.common.config.section import Section
from amends.common.errors import SettingsWrong
from amends.kafka.settings import load_settings

URL = "AMENDS_POSTGRES__URL"


class PostgresSettings(Section):
    """Settings for undoing PostgreSQL writes. Agents need none.

    Attributes:
        url: The database's URL, such as `postgresql://amends:secret@db/shop`. Separate those of several databases with
            spaces. libpq's variables and password file also apply.
    """

    url: SecretStr | None = None


def load_urls() -> list[str]:
    """Return the URLs of the databases. Raises SettingsWrong if there is none."""
    url = load_settings(PostgresSettings, "postgres").url
    if not (urls := [] if url is None else url.get_secret_value().split()):
        raise SettingsWrong(f"set {URL} to the database's URL, such as postgresql://amends:secret@db/shop")
    if not all(each.startswith(("postgresql://", "postgres://")) for each in urls):
        raise SettingsWrong(f"each URL in {URL} must begin with postgresql://, and spaces in it must be written as %20")
    return urls
