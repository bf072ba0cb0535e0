"""The `amends init MODULE…` command."""

from __future__ import annotations

import contextlib
import os
import shlex
import sys
from pathlib import Path
from typing import Annotated

import typer

from amends.console.cli.exit_codes import USAGE, Stop
from amends.inspection.discover.model import DiscoveryError
from amends.inspection.starter.chat import render_chat
from amends.inspection.starter.files import SETTINGS, render_files
from amends.inspection.starter.project import GITIGNORE, Project, inspect_project
from amends.tools.errors import ContractError

app = typer.Typer(add_completion=False)


@app.command()
def init(
    sources: Annotated[
        list[str], typer.Argument(help="The modules with your tools, or agents and lists of tools as module:attribute.")
    ],
) -> None:
    """Write a starter for your agent: proposed contracts, a test of the undos, and a Compose file.

    The files go into the current directory, and existing files are kept. amends.env, which will hold secrets, is added
    to .gitignore. The modules are imported, but no tool is called. A proposal has no effect until you accept it, and
    the test fails until you have completed it. The command also prints the lines that protect a chat in your framework.

    Exit codes: 0 done, 1 a file cannot be written, 2 a source or a contract is invalid.
    """
    sys.path.insert(0, "")
    try:
        with contextlib.redirect_stdout(sys.stderr):  # a module may print while it is imported
            project = inspect_project(sources)
    except (DiscoveryError, ContractError) as error:
        raise Stop(error.message if isinstance(error, ContractError) else str(error), USAGE) from None
    _hide_settings_from_git()
    for name, text in render_files(project).items():
        typer.echo(f"Wrote {name}" if _create(Path(name), text) else f"Kept  {name}, which already exists")
    typer.echo("\nNext steps:")
    for number, step in enumerate(_list_steps(project), 1):
        typer.echo(f"{number}. {step}")
    typer.echo(f"\nIf a person reads each answer, step 2 is:\n\n{render_chat(project.sources)}")


def _hide_settings_from_git() -> None:
    try:
        with open(GITIGNORE, "a+b") as file:
            file.seek(0)
            before = file.read()
            if SETTINGS.encode() not in before.splitlines():
                file.write((b"\n" if before and not before.endswith(b"\n") else b"") + f"{SETTINGS}\n".encode())
                typer.echo(f"Added {SETTINGS} to {GITIGNORE}")
    except OSError as error:
        raise Stop(f"cannot write {GITIGNORE}: {error.strerror}") from None


def _create(path: Path, text: str) -> bool:
    """Write a new file, or return false if the name is taken."""
    try:
        descriptor = os.open(path, os.O_WRONLY | os.O_CREAT | os.O_EXCL, 0o600 if path.name == SETTINGS else 0o666)
        try:
            with open(descriptor, "w", encoding="utf-8") as file:
                file.write(text)
        except OSError:
            path.unlink()  # the next run would keep the partial file
            raise
    except FileExistsError:
        return False
    except OSError as error:
        raise Stop(f"cannot write {path}: {error.strerror}") from None
    return True


def _list_steps(project: Project) -> list[str]:
    sources = shlex.join(project.sources)
    review = (
        "Check and correct the guesses in proposals.yaml. They have no effect until you accept them:\n"
        "     amends discover accept proposals.yaml NAME... --into contracts.yaml"
        if project.findings.proposals
        else "Nothing was proposed; proposals.yaml says why. Write any missing contracts in contracts.yaml."
    )
    return [
        review,
        f"Protect your agent with amends.protect(..., contracts={list(project.sources)}); see `amends docs tutorial`.\n"
        "   If a queue retries its jobs, run the agent in amends.answering(job_id), or declare plain code with\n"
        '   @amends.job("fulfil-{order}"); see `amends docs guide/jobs`.',
        "Complete the TODOs in test_undos.py, and run it:\n     python -m pytest -s test_undos.py",
        f"Run amends on this machine, and start your agent in this directory:\n     amends up {sources}",
        f"For production, complete {SETTINGS}, and follow the top of compose.amends.yaml.",
    ]
