"""A command-line program that exits cleanly inside its workflow is warned that its work is undone."""

import argparse

import click
import pytest
import typer

from amends.producers import workflow
from amends.testing import Sandbox
from amends.tools import compensable

SEATS = set()


@compensable("reserve")
def reserve(seat: str) -> str:
    SEATS.add(seat)
    return seat


@reserve.undo(arguments={"seat": "output"})
def release(seat: str) -> None:
    SEATS.remove(seat)


class Exit(Exception):  # noqa: N818 - a program's own class
    def __init__(self, code):
        self.code = code


def throw(error):
    raise error


@pytest.mark.parametrize(
    ("leave", "is_warned"),
    [
        (lambda: throw(typer.Exit()), True),
        (lambda: click.Context(click.Command("book")).exit(), True),
        (lambda: argparse.ArgumentParser().exit(), True),
        (lambda: throw(Exit(0)), True),
        (lambda: throw(ExceptionGroup("tasks", [typer.Exit()])), True),
        (lambda: throw(typer.Exit(1)), False),
        (lambda: throw(Exit("no seats")), False),
        (lambda: throw(click.Abort()), False),
        (lambda: throw(click.UsageError("no such seat")), False),
        (lambda: throw(ValueError(0)), False),
    ],
)
def test_only_an_exit_that_looks_like_a_success_gets_a_warning(caplog, leave, is_warned):
    with Sandbox() as sandbox:
        with pytest.raises((Exception, SystemExit)), workflow("order"):  # noqa: PT012
            reserve("1A")
            leave()
        sandbox.settle()
    assert not SEATS
    assert ("To keep the work, let the `with` block end normally" in caplog.text) is is_warned
