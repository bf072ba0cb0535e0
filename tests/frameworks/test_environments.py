"""A framework whose cases did not run does not count as tested."""

from collections import Counter
from pathlib import Path

import pytest
from packaging.version import Version
from tests.frameworks import driver, oldest
from tests.frameworks.environments import (
    FRAMEWORKS,
    SUITES,
    environment_for,
    files_of,
    main,
    missing_cases,
    server_environment,
)
from tests.support.environments import CHECKOUT, read_pins

PASSED = '<testcase classname="test_shared" name="test_a[crewai-flight]"/>'


def skipped(name, message):
    return f'<testcase classname="" name="{name}"><skipped message="{message}"/></testcase>'


@pytest.mark.parametrize(
    ("cases", "problem"),
    [
        (PASSED, None),
        (PASSED + skipped("test_b[crewai]", "crewai lacks pauses: it blocks"), None),
        (PASSED + skipped("test_b[crewai]", "no Apache Kafka"), "skipped: test_b[crewai]"),
        (PASSED + skipped("test_crewai", "collection skipped"), "skipped: test_crewai"),
        (PASSED + skipped("test_gate", "collection skipped"), "skipped: test_gate"),
        (skipped("test_b[crewai]", "crewai lacks pauses: it blocks"), "no case of the shared suite ran"),
        ('<testcase classname="test_shared" name="test_a[strands]"/>', "no case of the shared suite ran"),
    ],
    ids=range(7),
)
def test_only_declared_skips_are_accepted(cases, problem):
    assert missing_cases("crewai", f"<testsuite>{cases}</testsuite>") == problem


def test_each_file_runs_in_one_suite_or_in_all():
    counts = Counter(file.stem for name in SUITES for file in files_of(name))
    assert counts.keys() == {file.stem for file in Path(__file__).parent.glob("test_*.py")}
    assert set(counts.values()) == {1, len(SUITES)}
    assert (counts["test_shared"], counts["test_deepagents"], counts["test_crewai_sub_agents"]) == (len(SUITES), 1, 1)


def test_each_driver_has_a_suite():
    assert set(SUITES) == set(driver.DRIVERS)


def test_each_lock_has_the_release_that_the_constraints_pin():
    pinned = read_pins(CHECKOUT / "constraints.txt")
    for name, distributions in FRAMEWORKS.items():
        locked = read_pins(environment_for(name).lock)
        assert [locked[each] for each in distributions] == [pinned[each] for each in distributions], name
    locked = read_pins(server_environment().lock)
    assert (locked["langchain"], locked["langgraph"]) == (pinned["langchain"], pinned["langgraph"])


def test_the_oldest_environment_has_exactly_the_lower_bounds():
    locked = read_pins(oldest.ENVIRONMENT.lock)
    bounds = oldest.read_lower_bounds()
    assert {"langgraph", "fastapi", "pydantic"} < bounds.keys()
    differing = [name for name, bound in bounds.items() if Version(locked.get(name, "0")) != Version(bound)]
    assert not differing, "run `make lock-frameworks ARGS=oldest`"


def test_an_unknown_framework_is_refused(capsys):
    with pytest.raises(SystemExit):
        main(["autogen"])
    assert "unknown framework autogen" in capsys.readouterr().err
