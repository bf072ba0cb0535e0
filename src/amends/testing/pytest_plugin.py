"""The pytest plugin. It adds one fixture, and imports the rest of amends only for a test that uses it."""

from __future__ import annotations

from collections.abc import Iterator
from typing import TYPE_CHECKING

import pytest

if TYPE_CHECKING:
    from amends.testing import Sandbox

_UNCHECKED = "amends_unchecked_lane"


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addini("amends_lanes", "The lanes of your installation. A test whose tool needs another fails.", type="args")


def pytest_terminal_summary(terminalreporter: pytest.TerminalReporter) -> None:
    """Name the lanes that were not checked, because pytest hides the log of a test that passes."""
    reports = (report for each in terminalreporter.stats.values() for report in each)
    lanes = {value for each in reports for name, value in getattr(each, "user_properties", ()) if name == _UNCHECKED}
    if lanes := lanes - {"default"}:
        terminalreporter.write_line(
            f"amends: the tested tools need these lanes: {', '.join(sorted(lanes))}. To check that they exist, list "
            "your installation's lanes in the pytest setting amends_lanes."
        )


@pytest.fixture
def amends_sandbox(request: pytest.FixtureRequest) -> Iterator[Sandbox]:
    """A running `amends.testing.Sandbox`: workflows are recorded in memory, and their undos really run."""
    from amends.testing import Sandbox

    lanes = ",".join(request.config.getini("amends_lanes"))
    with Sandbox(lanes=lanes or None) as sandbox:
        yield sandbox
    if not lanes:  # a report's properties also reach the main process of pytest-xdist
        request.node.user_properties += [(_UNCHECKED, lane) for lane in sandbox.used_lanes()]
