"""What a compensator does for its databases besides undos."""

from __future__ import annotations

import logging
from collections.abc import Callable

from amends.integrations.postgres.settings import load_urls
from amends.kafka.errors import SettingsWrong

logger = logging.getLogger(__name__)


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
