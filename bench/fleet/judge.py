"""Judges a day by the services' books. Of amends, it learns only which incidents are open. No I/O."""

from __future__ import annotations

from collections import Counter
from collections.abc import Collection, Iterable, Iterator
from dataclasses import dataclass, field

from bench.fleet.scenario import Action, Job


@dataclass
class Books:
    """The state at the end of a day, by job id and action."""

    effects: Counter[tuple[str, Action]] = field(default_factory=Counter)
    superseded: set[tuple[str, Action]] = field(default_factory=set)  # a colleague has replaced the job's value
    lost_edits: set[tuple[str, Action]] = field(default_factory=set)
    stock_error: int = 0  # how far the shared counter is from the number of orders


@dataclass(frozen=True)
class Decision:
    """An open incident. One about a whole tool has an empty `job`."""

    job: str
    kind: str


@dataclass
class Verdict:
    """Each job is in one of the first three fields. The counters are by kind."""

    done_once: int = 0
    done_wrongly: int = 0
    never_done: Counter[str] = field(default_factory=Counter)
    untold: Counter[str] = field(default_factory=Counter)
    decisions: Counter[str] = field(default_factory=Counter)


def judge(jobs: Iterable[Job], books: Books, acknowledged: Collection[str], decisions: Collection[Decision]) -> Verdict:
    """Count a day's results. `acknowledged` has the jobs whose worker reported success to the queue."""
    verdict = Verdict(decisions=Counter(each.kind for each in decisions))
    told = {each.job for each in decisions}
    for job in jobs:
        is_done = not any(_is_missing(books, (job.id, action)) for action in job.actions)
        wrong = list(_find_wrong_effects(job, books, is_wanted=is_done or job.id in acknowledged))
        if job.id not in told:
            verdict.untold.update(wrong)
        if is_done and not wrong:
            verdict.done_once += 1
        elif is_done:
            verdict.done_wrongly += 1
        elif job.id in told:
            verdict.never_done["has an incident"] += 1
        elif job.id in acknowledged:
            verdict.never_done["reported as done"] += 1
        else:
            verdict.never_done["the queue gave up"] += 1
    if books.stock_error:
        verdict.untold["miscounted stock"] = books.stock_error
    return verdict


def _is_missing(books: Books, subject: tuple[str, Action]) -> bool:
    return not books.effects[subject] and subject not in books.superseded


def _find_wrong_effects(job: Job, books: Books, *, is_wanted: bool) -> Iterator[str]:
    for action in job.actions:
        subject = (job.id, action)
        if subject in books.lost_edits:
            yield "a colleague's edit lost"
        if books.effects[subject] > 1:
            yield "doubled"
        elif is_wanted and _is_missing(books, subject):
            yield "missing"
        elif not is_wanted and books.effects[subject]:
            yield "left by an unfinished job"
