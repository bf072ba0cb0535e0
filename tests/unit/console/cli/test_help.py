"""`--help` shows the whole docstring of a command, including its exit codes."""

from __future__ import annotations

import subprocess
import sys

import pytest

from amends.console.cli import plugins
from amends.console.cli.app import run


@pytest.mark.parametrize(
    ("command", "expected"),
    [
        ((), "3 not found"),
        (("demo",), "Exits with code 1"),
        (("up",), "Exits with code 1"),
        (("processor",), "71 stalled"),
        (("compensator",), "75 Kafka did not answer"),
        (("notifier",), "75 Kafka did not answer"),
        (("acls",), "amends acls | sh"),
    ],
)
def test_help_has_what_the_docstring_says(command, expected, capsys):
    assert run([*command, "--help"]) == 0
    assert expected in " ".join(capsys.readouterr().out.split())


def test_the_overview_repeats_the_first_sentence_of_each_command():
    listed = {name: summary for section in plugins.SECTIONS.values() for name, summary in section.items()}
    targets = plugins.commands()
    assert listed == {name: plugins.load_command(name, target).short_help for name, target in targets.items()}


def run_main(arguments, shown):
    """Run the command in a new process, and return the words that the expression `shown` gives at its exit."""
    program = f"import atexit, gc, sys; atexit.register(lambda: print(*{shown}, file=sys.stderr))"
    program += "; from amends.console.main import main; main()"
    done = subprocess.run([sys.executable, "-c", program, *arguments], capture_output=True, text=True, check=True)
    return done.stderr.split()


def test_the_overview_imports_no_command_and_no_slow_library():
    slow = {"pydantic", "confluent_kafka", "asyncio", "rich.console", "amends.tools"}
    commands = {target.partition(":")[0] for target in plugins.commands().values()}
    loaded = set(run_main(["--help"], "sys.modules"))
    assert "typer" in loaded
    assert loaded & (slow | commands) == set()


def test_a_command_runs_with_the_garbage_collector_which_skips_its_imports():
    assert run_main(["docs"], "[gc.isenabled(), gc.get_freeze_count() > 10_000]") == ["True", "True"]
