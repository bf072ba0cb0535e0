"""The options that the commands which write a decision share. `amends.console.actions` does the writing."""

from __future__ import annotations

import getpass
from typing import Annotated

import typer

from amends.console.cli.exit_codes import USAGE, Stop

By = Annotated[str | None, typer.Option("--by", help="The operator's name to record. Default: your login name.")]
Reason = Annotated[str, typer.Option("--reason", help="The reason, which is recorded in the ledger.")]
DryRun = Annotated[bool, typer.Option("--dry-run", help="Show what would be written without writing it.")]
AcceptRisk = Annotated[
    bool, typer.Option("--accept-risk", help="Go ahead despite a warning, such as that a call could be undone twice.")
]
Yes = Annotated[bool, typer.Option("--yes", help="Do not ask for confirmation.")]


def require_reason(reason: str) -> None:
    """Raise Stop if the reason is blank."""
    if not reason.strip():
        raise Stop("--reason is empty: give a reason to record in the ledger", USAGE)


def login_name() -> str:
    """Return the login name, which is the default for `--by`. Raises Stop if it cannot be determined."""
    try:
        return getpass.getuser()
    except (KeyError, OSError):
        raise Stop("cannot determine your login name: give your name with --by", USAGE) from None
