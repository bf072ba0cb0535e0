"""The table of repeated calls, read across its columns."""

import pytest

from amends.schemas.rules.repeat_table import EarlierCall, decide
from amends.schemas.rules.repeats import Fate, Likeness

UNANSWERED = {"has_succeeded": False, "is_unanswered": True}


@pytest.mark.parametrize(
    ("situation", "expected"),
    [
        ({"is_news": True}, {"workflow": "replay", "job": "replay", "chat": "replay", "sub_agent": "replay"}),
        ({"is_news": False}, {"chat": "question"}),
        ({"is_verified": False}, {"workflow": "replay", "job": "verify", "chat": "verify"}),
        (UNANSWERED, {"workflow": "refuse", "job": "afresh", "chat": "refuse", "sub_agent": "refuse"}),
        (UNANSWERED | {"can_resend": True}, {"workflow": "resend", "job": "resend", "chat": "refuse"}),
        (UNANSWERED | {"is_own": True}, {"job": "refuse"}),
        ({"is_doubted": True, "can_resend": True}, {"workflow": "resend", "job": "resend", "chat": "resend"}),
        ({"is_doubted": True}, {"workflow": "refuse", "job": "afresh", "chat": "refuse"}),
        ({"likeness": Likeness.SIMILAR}, {"job": "afresh", "chat": "question", "sub_agent": "question"}),
        ({"likeness": Likeness.SIMILAR, "is_seen": True}, {"chat": "new", "sub_agent": "new"}),
        ({"fate": Fate.TAKEN_BACK}, {"job": "afresh", "chat": "new", "sub_agent": "new"}),
    ],
    ids=str,
)
def test_each_caller_gets_the_decision_of_its_column(situation, expected):
    assert {column: decide(EarlierCall(**situation), column).action for column in expected} == expected
