"""A pytest plugin that divides the tests between `make test` and `make test-slow`, so that each runs in exactly one.

It also fixes their order and seeds.
"""

from __future__ import annotations

import os
from collections import Counter
from functools import cache
from pathlib import Path

import pytest
from tests.support.seeds import TEST_SEED

TESTS = Path(__file__).parents[1]
EVERYDAY = {
    TESTS / "unit": "unit tests",
    TESTS / "scenarios": "scenarios of the whole pipeline, in memory",
    TESTS / "properties": "properties under generated events",
    TESTS / "simulation": "tests of the simulation, with crashes and lost messages",
    TESTS / "integration" / "test_killed_agent.py": "on real Kafka and Redis, with an agent killed inside a call",
}
"""What `make test` runs, except for the tests marked `slow`. It needs nothing but Python."""
SEPARATE = (TESTS / "frameworks", TESTS / "engines")
"""What `make test-frameworks` runs, each with its own environment or server."""
SIGNS_OF_SLOW_TESTS = ("mark.slow", "tiered(", "empty_stores")


@cache
def describe_everyday(path: Path) -> str | None:
    return next((title for place, title in EVERYDAY.items() if path.is_relative_to(place)), None)


@cache
def has_only_everyday_tests(path: Path) -> bool:
    """Judge a file by its text and that of its fixtures, so that the slow suite's workers need not import it."""
    if not (describe_everyday(path) and path.match("test_*.py")):
        return False
    text = "".join(each.read_text("utf-8") for each in (path, path.with_name("conftest.py")) if each.exists())
    return not any(sign in text for sign in SIGNS_OF_SLOW_TESTS)


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption("--suite", choices=["everyday", "slow"], help="run what `make test` or `make test-slow` runs")


@pytest.hookimpl(tryfirst=True)  # before those plugins read their options
def pytest_configure(config: pytest.Config) -> None:
    """Seed pytest-randomly, which shuffles the tests and seeds `random`, and Hypothesis."""
    if config.getoption("randomly_seed", None) == "default":
        config.option.randomly_seed = TEST_SEED
    if config.getoption("hypothesis_seed", None) is None:
        config.option.hypothesis_seed = str(TEST_SEED)


def pytest_ignore_collect(collection_path: Path, config: pytest.Config) -> bool | None:
    """Skip whole folders, because importing their libraries would take each worker many seconds."""
    if config.option.suite == "everyday":
        leads_there = any(place.is_relative_to(collection_path) for place in EVERYDAY)
        return None if leads_there or describe_everyday(collection_path) else True
    if config.option.suite == "slow":
        return True if collection_path in SEPARATE or has_only_everyday_tests(collection_path) else None
    return None


@pytest.hookimpl(trylast=True)  # after the shuffle
def pytest_collection_modifyitems(config: pytest.Config, items: list[pytest.Item]) -> None:
    def suite_of(item: pytest.Item) -> str:
        return "everyday" if describe_everyday(item.path) and not item.get_closest_marker("slow") else "slow"

    missed = [item.nodeid for item in items if suite_of(item) == "slow" and has_only_everyday_tests(item.path)]
    if missed:
        raise pytest.UsageError(f"`make test-slow` would miss {missed[0]}. Extend SIGNS_OF_SLOW_TESTS in {__file__}.")
    if config.option.suite:
        items[:] = [item for item in items if suite_of(item) == config.option.suite]
        # Files without servers are short, so all workers stay busy until the end if those come last.
        items.sort(key=lambda item: describe_everyday(item.path.parent) is not None)


def pytest_sessionfinish(session: pytest.Session) -> None:
    """Keep skipped tests out of `make test`. Outside CI, another operating system may be the reason for one."""
    reporter = session.config.pluginmanager.get_plugin("terminalreporter")
    if session.config.option.suite == "everyday" and os.environ.get("CI") and reporter.stats.get("skipped"):
        reporter.write_line("\nA test of `make test` was skipped. Let it run everywhere, or mark it `slow`.")
        session.exitstatus = pytest.ExitCode.TESTS_FAILED


def pytest_terminal_summary(terminalreporter: pytest.TerminalReporter, config: pytest.Config) -> None:
    if terminalreporter.stats.keys() & {"failed", "error"}:
        terminalreporter.write_line(f"TEST_SEED={TEST_SEED} repeats this order and these seeds.")
    if config.option.suite == "everyday":
        paths = Counter(report.fspath for report in terminalreporter.stats.get("passed", []))
        terminalreporter.write_sep("-", "passed")
        for title in EVERYDAY.values():
            count = sum(n for path, n in paths.items() if describe_everyday(config.rootpath / path) == title)
            if count:
                terminalreporter.write_line(f"{count:>6,} {title}")
        terminalreporter.write_line("`make test-all` also tests the integrations, upgrades and the manual.")
