"""The exit codes of `amends`, and the exception that ends a command with one of them."""

from __future__ import annotations

from collections.abc import Mapping

OK = 0
FAILED = 1  # the command failed: Kafka is unreachable, topics are missing, or an extra is not installed
USAGE = 2  # the command, an option or a setting is invalid (Typer uses the same code)
NOT_FOUND = 3  # the workflow, incident or dead letter does not exist
NEEDS_ATTENTION = 4  # an operator must act: a topic is misconfigured, an incident is open, or a decision is too late
NO_ANSWER = 75  # a long-running component could not reach Kafka and should be restarted (EX_TEMPFAIL)
INTERRUPTED = 130


class Stop(Exception):  # noqa: N818 - not always an error
    """Ends the command: prints the message `message` to standard error and exits with `code`."""

    def __init__(self, message: str, code: int = FAILED) -> None:
        super().__init__(message)
        self.message = message
        self.code = code


def require_single_match[Row](found: Mapping[str, Row], wanted: str, what: str, *, none: str) -> Row:
    """Return the single row in `found`, which holds the rows that match `wanted`, keyed by id.

    Raises:
        Stop: No row matches (with the message `none`), or several do.
    """
    if not found:
        raise Stop(none, NOT_FOUND)
    if len(found) > 1:
        raise Stop(f"{wanted!r} matches {len(found)} {what}: {', '.join(list(found)[:5])}. Give a longer id", USAGE)
    return next(iter(found.values()))
