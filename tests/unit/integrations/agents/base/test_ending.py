import pytest

from amends.integrations.agents.base.ending import CallRecord, find_unrecovered
from amends.schemas.contract import Effect


def records(script):
    """`-car:a` is a failed call of `car` with the argument `a`; `+car:a` is a successful one."""
    for at, word in enumerate(script.split()):
        tool = word[1:].partition(":")[0]
        effect = Effect.UNCLASSIFIED if tool == "plain" else Effect.COMPENSABLE
        yield CallRecord(tool, word[0] == "+", None, "", effect, word[1:], word[1:], 2 * at, 2 * at + 1)


@pytest.mark.parametrize(
    ("script", "left"),
    [
        ("+flight -car:a", ["car:a"]),
        ("-car:a +car:b", []),
        ("+car:b -car:a", ["car:a"]),
        ("-car:a -car:a -car:a +car:b", []),
        ("-car:a -car:b +car:c", []),
        ("-car:a -car:b +car:b", []),
        ("-car:a -car:b", ["car:b"]),
        ("-car:a +car:b -car:a", ["car:a"]),
        ("-car:a -taxi:a +taxi:b", []),
        ("+car:b -car:a +car:b", ["car:a"]),
        ("-car:a +flight", ["car:a"]),
        ("-car:a +taxi", []),
        ("-taxi +car:a", ["taxi"]),
        ("-car:a -taxi:a +taxi:b +car:b", []),
        ("-plain -mail", []),
    ],
)
def test_each_failure_needs_a_later_try_of_its_own(script, left):
    found = find_unrecovered(list(records(script)), {"mail"}, {"car": {"taxi"}})
    assert [call._digest for call in found] == left


def test_a_success_that_began_before_the_failure_ended_does_not_recover_it():
    failure, success = records("-car:a +car:b")
    success._began = failure._began
    assert find_unrecovered([failure, success], (), {}) == (failure,)
