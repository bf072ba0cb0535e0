"""The one policy for calls without a contract."""

from __future__ import annotations

import pytest

from amends.integrations._unclassified import Unclassified
from amends.tools.errors import Rejected


@pytest.mark.parametrize(
    ("option", "is_enforced", "is_recorded"),
    [
        ("record", True, True),
        ("record", False, True),
        ("allow", True, False),
        ("allow", False, False),
        ("block", False, True),
    ],
)
def test_a_call_that_may_go_ahead_is_recorded_unless_it_is_allowed(option, is_enforced, is_recorded):
    assert Unclassified.parse(option).admit("mail.send", is_enforced=is_enforced) is is_recorded


def test_a_blocked_call_is_rejected_when_the_mode_is_enforce():
    with pytest.raises(Rejected, match=r"mail\.send was not called") as raised:
        Unclassified.parse("block").admit("mail.send", is_enforced=True)
    assert raised.value.which == "unclassified"


@pytest.mark.parametrize("option", ["Block", "", None, True, ["block"]])
def test_another_value_is_refused_with_the_choices(option):
    with pytest.raises(ValueError, match="unclassified must be one of 'record', 'block', 'allow'"):
        Unclassified.parse(option)
