"""The exit code of `amends rewind`."""

from dataclasses import replace
from unittest.mock import MagicMock

from typer.testing import CliRunner

from amends.console.commands.rewind import command
from amends.console.commands.rewind.session import find_exit_code
from amends.console.rewind.model import Rewind, RewindStatus, Selection
from amends.console.rewind.selection import Retention, list_notices


def test_a_rewind_whose_period_begins_before_the_ledger_does_not_exit_with_0():
    selection = Selection(since_ms=1_000)
    done = replace(Rewind("rw1", selection, "ann", 9_000, 0), status=RewindStatus.FINISHED, count=1)
    codes = [
        find_exit_code(replace(done, notices=tuple(list_notices(selection, Retention({}, complete_since_ms), 0))))
        for complete_since_ms in (1_000, 2_000)
    ]
    assert codes == [0, 4]


def test_a_script_without_a_terminal_can_stop_a_rewind(monkeypatch):
    opened = MagicMock()
    monkeypatch.setattr(command, "open_session", opened)
    assert CliRunner().invoke(command.app, ["stop", "rw1"]).exit_code == 0
    opened().__enter__().rewinds.stop.assert_called_once()
