"""A framework whose cases did not run does not count as tested."""

import pytest
from tests.frameworks import driver
from tests.frameworks.environments import FRAMEWORKS, environment_for, main, missing_cases
from tests.support.environments import CHECKOUT, read_pins

PASSED = '<testcase classname="test_shared" name="test_a[crewai-flight]"/>'


def skipped(name, message):
    return f'<testcase classname="" name="{name}"><skipped message="{message}"/></testcase>'


@pytest.mark.parametrize(
    ("cases", "problem"),
    [
        (PASSED, None),
        (PASSED + skipped("test_b[crewai]", "crewai lacks pauses: it blocks"), None),
        (PASSED + skipped("test_strands", "collection skipped"), None),
        (PASSED + skipped("test_b[crewai]", "no Apache Kafka"), "skipped: test_b[crewai]"),
        (PASSED + skipped("test_crewai", "collection skipped"), "skipped: test_crewai"),
        (PASSED + skipped("test_gate", "collection skipped"), "skipped: test_gate"),
        (skipped("test_b[crewai]", "crewai lacks pauses: it blocks"), "no case of the shared suite ran"),
        ('<testcase classname="test_shared" name="test_a[strands]"/>', "no case of the shared suite ran"),
    ],
    ids=range(8),
)
def test_only_declared_skips_are_accepted(cases, problem):
    assert missing_cases("crewai", f"<testsuite>{cases}</testsuite>") == problem


def test_the_tests_of_deepagents_must_run_in_the_environment_of_langchain():
    cases = PASSED + PASSED.replace("crewai", "langchain") + skipped("test_deepagents", "collection skipped")
    assert missing_cases("langchain", f"<testsuite>{cases}</testsuite>") == "skipped: test_deepagents"
    assert missing_cases("crewai", f"<testsuite>{cases}</testsuite>") is None


def test_each_driver_has_an_environment_or_runs_in_make_test():
    assert {*FRAMEWORKS, "tool_loop"} == set(driver.FRAMEWORKS)
    assert "FRAMEWORKS=langchain,tool_loop " in (CHECKOUT / "Makefile").read_text()


def test_each_lock_has_the_release_that_the_constraints_pin():
    pinned = read_pins(CHECKOUT / "constraints.txt")
    for name, distributions in FRAMEWORKS.items():
        locked = read_pins(environment_for(name).lock)
        assert [locked[each] for each in distributions] == [pinned[each] for each in distributions], name


def test_an_unknown_framework_is_refused(capsys):
    with pytest.raises(SystemExit):
        main(["autogen"])
    assert "unknown framework autogen" in capsys.readouterr().err
