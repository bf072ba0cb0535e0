"""How the benchmarks count workflows under overload."""

from unittest.mock import AsyncMock

import pytest
from bench import agent
from bench.overload.books import Attempt, judge, parse_books
from bench.workload.jobs import S

from amends.tools import LedgerUnavailable

BOOKS = """\
done early 0 100.5
done early 1 100.6
done late 0 101.0
done late 1 102.0
done lost 0 101.0
done lost 1 101.5
undone lost 1 140.0
done failed 0 102.0
done failed 1 103.0
undone failed 1 105.0
undone failed 1 106.0
undone fai"""
ATTEMPTS = [
    Attempt("early", 100, 101, is_confirmed=True),
    Attempt("late", 100, 112),
    Attempt("lost", 101, 107),
    Attempt("failed", 102, 106, "PlannedError"),
    Attempt("refused", 103, 103.25, "LedgerUnavailable"),
]


def test_the_books_decide_what_was_completed_refused_and_undone():
    figures = judge(ATTEMPTS, parse_books(BOOKS), seconds=10)
    assert (figures["completed"], figures["completed_per_s"], figures["second_half_per_s"]) == (2, 0.1, 0)
    assert (figures["unconfirmed"], figures["undone_after_returning"]) == (2, 1)
    assert (figures["failed"], figures["refused"], figures["refusal_p50_s"]) == (1, 1, 0.25)
    assert figures["undos"] == {"due": 2, "ran": 1, "repeated": 1, "p50_s": 2, "p99_s": 2}


def test_a_workflow_can_be_completed_without_a_confirmation():
    figures = judge(ATTEMPTS, parse_books(BOOKS), seconds=20)
    assert (figures["second_half_per_s"], figures["second_half_confirmed_per_s"]) == (0.1, 0)


async def test_a_refusal_is_fatal_unless_the_load_may_overload(monkeypatch):
    monkeypatch.setattr(agent, "run_workflow", AsyncMock(side_effect=LedgerUnavailable("no answer")))
    load = agent.Load("load", S, may_overload=True, measuring=True)
    await load.one(0)
    assert (load.done, load.refused) == (0, 1)
    with pytest.raises(LedgerUnavailable):
        await agent.Load("load", S).one(0)
