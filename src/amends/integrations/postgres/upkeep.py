"""What a compensator does for its databases besides undos."""

from __future__ import annotations

import logging
from collections.abc import Callable

from amends.common.errors import SettingsWrong
from amends.compensators.checks.schedule import Outcome
from amends.integrations.postgres.settings import URL, load_urls

logger = logging.getLogger(__name__)

_REFUSALS = ("password", "pg_hba.conf", "does not exist", "not permitted", "URL is invalid", "SQLSTATE 42501")


def prepare() -> Callable[[], None]:
    """Return the function that reports problems and prunes the logs. Raises SettingsWrong."""
    urls = load_urls()
    try:
        from amends.integrations.postgres.checks import check_database
        from amends.integrations.postgres.database import DatabaseError, connect, is_installed
    except ImportError as missing:
        raise SettingsWrong(str(missing)) from None

    def run() -> None:
        for url in urls:
            try:
                with connect(url) as database:
                    report = check_database(database)
                    for problem in report.problems:
                        logger.warning("database %s: %s", report.database, problem)
                    if is_installed(database):
                        database.execute("select amends.prune()")
            except DatabaseError as error:
                logger.warning("a database was not checked and pruned: %s", error)

    return run


def check_undo_credentials() -> Outcome:
    """Check that the compensator's role can log in to each database, and has the privileges that undos need."""
    from amends.integrations.postgres.checks import find_missing_privileges
    from amends.integrations.postgres.database import DatabaseError, connect

    outcome = Outcome("passed")
    for number, url in enumerate(load_urls(), 1):
        subject = f"database {number} of {URL}"
        try:
            with connect(url) as database:
                if problems := find_missing_privileges(database):
                    return Outcome("failed", f"{subject}: {problems[0]}. `amends postgres check` lists all problems")
        except DatabaseError as error:
            if any(each in str(error) for each in _REFUSALS):
                return Outcome("failed", f"{subject}: {error}")
            outcome = Outcome("unknown", f"{subject}: {error}")
    return outcome
