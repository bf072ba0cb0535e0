"""The fleet benchmark: its judge, and small seeded days."""

from collections import Counter
from dataclasses import replace

import pytest
from bench.fleet import application, workers
from bench.fleet.command import OUTAGES_MS
from bench.fleet.day import COLUMNS, run_day
from bench.fleet.delivery import DELIVERY
from bench.fleet.judge import Books, Decision, QueueLog, Verdict, judge
from bench.fleet.report import format_situation, format_table
from bench.fleet.scenario import CALM, OUTAGE_AT_MS, Action, Job, Scenario
from bench.fleet.services import Services
from bench.fleet.situations import SITUATIONS
from bench.fleet.world import World

from amends.local.servers.postgres import start_postgres

JOB = Job("job-1", (Action.CHARGE, Action.PLAN), arrives_at_ms=1_000)
CHARGE = (JOB.id, Action.CHARGE)
PLAN = (JOB.id, Action.PLAN)
BOTH = Counter([CHARGE, PLAN])
ACKNOWLEDGED = QueueLog({JOB.id: 5_000})
ROUGH = {"failed": 0.3, "killed": 0.3, "throttled": 0.05, "lost": 0.05}


@pytest.mark.parametrize(
    ("books", "faults"),
    [
        (Books(BOTH), []),
        (Books(Counter([CHARGE]), superseded={PLAN}), []),
        (Books(BOTH + BOTH), ["an effect doubled"]),
        (Books(Counter([PLAN])), ["acknowledged with an effect missing"]),
        (Books(BOTH, lost_edits={PLAN}), ["a colleague's edit lost"]),
        (Books(BOTH, offers={CHARGE: {1}, (JOB.id, Action.MAIL): {0}}), ["the email names another offer"]),
    ],
)
def test_a_reported_success_is_judged_by_the_books(books, faults):
    verdict = judge([JOB], books, ACKNOWLEDGED, [])
    assert verdict.wrong == Counter(faults)
    assert verdict.silently_wrong == verdict.need_operator == len(faults)


def test_a_job_that_left_nothing_needs_an_operator_only_if_it_was_possible():
    assert judge([JOB], Books(), QueueLog(), []) == Verdict(never_done={"batch jobs": 1}, need_operator=1)
    assert judge([replace(JOB, is_sold_out=True)], Books(), QueueLog(), []) == Verdict(sold_out=1)


@pytest.mark.parametrize("incidents", [[], [Decision(JOB.id, "unknown")]])
def test_a_leftover_counts_alike_with_an_incident_and_with_a_dead_letter(incidents):
    verdict = judge([JOB], Books(Counter([CHARGE])), QueueLog(), incidents)
    assert (verdict.wrong, verdict.silently_wrong, verdict.need_operator) == ({"charged for nothing": 1}, 0, 1)


@pytest.mark.parametrize(("kept", "refunded", "expected"), [(0, 1, 0), (2, 0, 0), (1, 1, 1), (0, 3, 1)])
def test_a_refund_is_needless_if_the_job_charges_again(kept, refunded, expected):
    books = Books(Counter({CHARGE: kept}), cancelled=Counter({CHARGE: refunded}))
    assert judge([JOB], books, QueueLog(), []).charged_again.total() == expected


def test_the_table_scales_counts_but_not_times():
    verdict = judge([JOB], Books(BOTH, stock_error=2), replace(ACKNOWLEDGED, killed={JOB.id}), [])
    table = " ".join(format_table({"Retries": verdict}, jobs=20).split())
    assert "| **Done** | 500 |" in table
    assert "| **Miscounted stock** | 1,000 |" in table
    assert "| killed batch jobs | 4 / 4 / 4 (1) |" in table


@pytest.fixture(scope="module")
def server():
    started = start_postgres()
    yield started
    started.stop()


@pytest.fixture
def day(server):
    """Return a function that runs a day with only the given trouble."""

    def run(column, jobs, outage_ms=0, **rates):
        return run_day(Scenario(jobs, 1, outage_ms, replace(CALM, **rates)), column, server)

    return run


@pytest.mark.slow
@pytest.mark.parametrize("column", ["careful", "complete"])
@pytest.mark.parametrize(("words", "earliest_s"), [("clean-up is killed", 15), ("down", 3_600), ("rejected", 7_200)])
def test_a_situation_delays_the_refund_and_does_not_lose_it(server, monkeypatch, column, words, earliest_s):
    refunds_ms = []
    answer = Services.answer

    def note(services, request):
        if request.method == "DELETE" and "charges" in request.url.path:
            refunds_ms.append(World.current.timeline.now_ms)
        return answer(services, request)

    monkeypatch.setattr(Services, "answer", note)
    [situation] = [each for title, each in SITUATIONS.items() if words in title]
    assert format_situation("", [run_day(replace(situation, jobs=1), column, server)]) == "|  | right |"
    assert [at_ms >= earliest_s * 1_000 for at_ms in refunds_ms] == [True]


@pytest.mark.slow
@pytest.mark.parametrize("column", COLUMNS)
def test_only_plain_retries_leave_a_sold_out_job_charged(day, column, monkeypatch):
    jobs = [Job(f"job-{n}", tuple(Action), is_chat=n == 1, is_sold_out=n < 2) for n in range(3)]
    monkeypatch.setattr(Scenario, "list_jobs", lambda _: jobs)
    verdict = day(column, len(jobs))
    assert (verdict.done.total(), verdict.sold_out, verdict.charged_again) == (1, 2, {})
    assert verdict.wrong == ({"charged for nothing": 2} if column == "without" else {})


@pytest.mark.slow
def test_plain_retries_survive_a_rough_day_because_of_their_keys(day, monkeypatch):
    assert day("without", 10, **ROUGH).need_operator == 0
    monkeypatch.setattr(application, "make_key", lambda job, action: f"{job}-{action}-{DELIVERY.get().number}")
    assert day("without", 10, **ROUGH).wrong["an effect doubled"] > 0


@pytest.mark.slow
def test_the_careful_control_keeps_its_first_choice_and_colleagues_edits(day):
    trouble = {**ROUGH, "differing": 0.5, "edited": 1, "late": 1, "sold_out": 0.2}
    assert day("without", 40, **trouble).wrong.keys() >= {
        "paid for one offer, booked another",
        "a colleague's edit lost",
    }
    assert day("careful", 40, **trouble).wrong.keys() == {"another effect left behind"}  # the edited orders


@pytest.mark.slow
def test_the_queue_outlasts_the_longest_outage(day, monkeypatch):
    monkeypatch.setattr(Scenario, "list_jobs", lambda _: [replace(JOB, arrives_at_ms=OUTAGE_AT_MS)])
    outage_ms = max(OUTAGES_MS.values())
    [duration_ms] = day("without", 1, outage_ms).durations_ms["batch jobs"]
    assert duration_ms > outage_ms


@pytest.mark.slow
def test_a_late_redelivery_comes_after_the_grace_period(day, monkeypatch):
    assert not day("complete", 4, late=1).wrong
    monkeypatch.setattr(workers, "REMEMBER_FOR", "1h")
    assert day("complete", 4, late=1).wrong["an effect doubled"] > 0


@pytest.mark.slow
def test_a_batch_job_is_refunded_between_tries_only_if_it_starts_afresh(day):
    verdict = day("complete", 6, **ROUGH)
    assert (verdict.need_operator, verdict.charged_again["batch jobs"]) == (0, 0)
    assert verdict == day("complete", 6, **ROUGH)
    assert day("afresh", 6, **ROUGH).charged_again["batch jobs"] > 0


@pytest.mark.slow
def test_a_kept_chat_repeats_no_charge_and_its_retry_is_no_late_request(day, monkeypatch):
    jobs = [replace(JOB, id=f"job-{n}", is_chat=True) for n in range(16)]
    monkeypatch.setattr(Scenario, "list_jobs", lambda _: jobs)
    verdict = day("complete", len(jobs), failed=0.3, killed=0.5)
    assert (verdict.done.total(), verdict.need_operator) == (len(jobs), 0)
