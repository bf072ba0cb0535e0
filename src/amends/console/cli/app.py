"""The root Typer app, and the one place where errors become messages and exit codes."""

from __future__ import annotations

import gc
import os
import sys
from collections.abc import Sequence
from importlib.metadata import version
from typing import Annotated

import typer

from amends.common.errors import SettingsWrong
from amends.console.cli.exit_codes import FAILED, INTERRUPTED, OK, USAGE, Stop
from amends.console.cli.plugins import LazyCommandGroup
from amends.kafka.errors import KafkaFault, ReadTimedOut
from amends.schemas.text import escape_lines

app = typer.Typer(
    cls=LazyCommandGroup,
    add_completion=False,
    no_args_is_help=True,
    pretty_exceptions_enable=False,
    rich_markup_mode=None,
)


def _show_version(wanted: bool) -> None:
    if wanted:
        typer.echo(f"amends {version('amends')}")
        raise typer.Exit


@app.callback(invoke_without_command=False)
def frame(
    show_version: Annotated[
        bool, typer.Option("--version", callback=_show_version, is_eager=True, help="Show the version and exit.")
    ] = False,
) -> None:
    """Undo for AI agents: continue interrupted work, and take back what is given up or rejected.

    Start with one of these routes through the manual:

    \b
      amends docs guide/jobs          A job on a queue
      amends docs guide/chat          A chat behind a server
      amends docs operations/on-call  Being on call

    Exit codes: 0 success, 1 failure, 2 invalid arguments or settings, 3 not found, 4 needs an operator.
    """
    if not gc.isenabled():  # `main` has paused it
        gc.freeze()  # collecting the imported modules at the exit would take a sixth of a short command's time
        gc.enable()


def run(arguments: Sequence[str]) -> int:
    """Run one command and return its exit code (see `cli/exit_codes.py`)."""
    try:
        app(args=list(arguments), prog_name="amends", standalone_mode=True)
    except SystemExit as end:
        return end.code if isinstance(end.code, int) else OK if end.code is None else FAILED
    except Stop as stop:
        return _end(stop.message, stop.code)
    except SettingsWrong as wrong:
        return _end(str(wrong), USAGE)
    except ReadTimedOut as timeout:
        return _end(
            f"{timeout}. Check the brokers given by --kafka or AMENDS_KAFKA__BOOTSTRAP_SERVERS (see `amends config "
            "show kafka`)",
            FAILED,
        )
    except KafkaFault as fault:
        return _end(str(fault), FAILED)
    except UnicodeEncodeError as error:
        if error.object not in arguments:
            raise
        return _end(f"the argument {error.object!a} is not valid Unicode", USAGE)
    except BrokenPipeError:  # the reader, such as `head`, closed the pipe
        os.dup2(os.open(os.devnull, os.O_WRONLY), sys.stdout.fileno())
        return OK
    except KeyboardInterrupt:
        return INTERRUPTED
    return OK


def _end(message: str, code: int) -> int:
    if message:
        typer.echo(f"amends: {escape_lines(message, '  ')}", err=True)
    return code
