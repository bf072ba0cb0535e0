"""The fleet benchmark: its judge, and small seeded days."""

from collections import Counter

import pytest
from bench.fleet import application
from bench.fleet.day import COLUMNS, run_day
from bench.fleet.delivery import DELIVERY
from bench.fleet.judge import Books, Decision, Verdict, judge
from bench.fleet.report import format_table
from bench.fleet.scenario import DAY_MS, OUTAGE_AT_MS, Action, Job, Rates, Scenario

from amends.local.servers.postgres import start_postgres

JOB = Job("job-1", (Action.CHARGE, Action.PLAN))
CHARGE = (JOB.id, Action.CHARGE)
PLAN = (JOB.id, Action.PLAN)
CALM = Rates(failed=0, killed=0, throttled=0, lost=0, edited=0)
ROUGH_DAY = Scenario(jobs=20, seed=1, rates=Rates(failed=0.25, killed=0.2, throttled=0.05, lost=0.05, edited=0))


@pytest.mark.parametrize(
    ("effects", "expected"),
    [
        ([CHARGE, PLAN], Verdict(done_once=1)),
        ([CHARGE, CHARGE, PLAN], Verdict(done_wrongly=1, untold={"doubled": 1})),
        ([PLAN], Verdict(never_done={"reported as done": 1}, untold={"missing": 1})),
    ],
)
def test_a_reported_success_is_judged_by_the_books(effects, expected):
    assert judge([JOB], Books(Counter(effects)), {JOB.id}, []) == expected


def test_a_job_that_left_nothing_is_not_done_and_not_wrong():
    assert judge([JOB], Books(), set(), []) == Verdict(never_done={"the queue gave up": 1})


@pytest.mark.parametrize(("incident_of", "untold"), [(JOB.id, 0), ("job-2", 1), ("", 1)])
def test_only_an_incident_of_its_job_reports_a_leftover(incident_of, untold):
    verdict = judge([JOB], Books(Counter([CHARGE])), set(), [Decision(incident_of, "unknown")])
    assert verdict.untold["left by an unfinished job"] == untold
    assert verdict.decisions == {"unknown": 1}


def test_a_colleague_may_replace_a_jobs_value():
    books = Books(Counter([CHARGE]), superseded={PLAN})
    assert judge([JOB], books, {JOB.id}, []) == Verdict(done_once=1)


def test_a_lost_edit_and_a_miscounted_stock_are_wrong():
    books = Books(Counter([CHARGE, PLAN]), lost_edits={PLAN}, stock_error=2)
    assert judge([JOB], books, {JOB.id}, []).untold == {"a colleague's edit lost": 1, "miscounted stock": 2}


def test_the_table_is_scaled_to_ten_thousand_jobs():
    assert "| 9,500 " in format_table({"without": Verdict(done_once=19)}, jobs=20)


@pytest.fixture(scope="module")
def server():
    started = start_postgres()
    yield started
    started.stop()


@pytest.mark.slow
@pytest.mark.parametrize("column", COLUMNS)
def test_a_calm_day_has_every_job_done_once(server, column):
    assert run_day(Scenario(jobs=4, seed=1, rates=CALM), column, server) == Verdict(done_once=4)


@pytest.mark.slow
def test_the_control_survives_a_rough_day_because_of_its_keys(server, monkeypatch):
    assert run_day(ROUGH_DAY, "without", server) == Verdict(done_once=ROUGH_DAY.jobs)
    monkeypatch.setattr(application, "make_key", lambda job, action: f"{job}-{action}-{DELIVERY.get().number}")
    assert run_day(ROUGH_DAY, "without", server).untold["doubled"] > 0


@pytest.mark.slow
def test_a_long_outage_leaves_the_controls_orders_unpaid(server):
    scenario = Scenario(jobs=10, seed=1, outage_ms=DAY_MS, rates=CALM)
    unpaid = [job for job in scenario.list_jobs() if Action.CHARGE in job.actions and job.arrives_at_ms > OUTAGE_AT_MS]
    verdict = run_day(scenario, "without", server)
    assert verdict.never_done == {"the queue gave up": len(unpaid)}
    assert verdict.untold == {"left by an unfinished job": sum(Action.ORDER in job.actions for job in unpaid)}


@pytest.mark.slow
def test_complete_contracts_repeatably_hide_nothing_and_need_fewer_decisions(server):
    verdict = run_day(ROUGH_DAY, "complete", server)
    assert not verdict.untold
    assert verdict.decisions.total() < run_day(ROUGH_DAY, "tutorial", server).decisions.total()
    assert verdict == run_day(ROUGH_DAY, "complete", server)
