"""Judges every column by the services' books. Neither an incident nor a dead letter excuses anything. No I/O."""

from __future__ import annotations

from collections import Counter
from collections.abc import Collection, Iterable, Iterator
from dataclasses import dataclass, field

from bench.fleet.scenario import WITH_OFFER, Action, Job


@dataclass
class Books:
    """The state at the end of a day, by job id and action."""

    effects: Counter[tuple[str, Action]] = field(default_factory=Counter)
    cancelled: Counter[tuple[str, Action]] = field(default_factory=Counter)
    offers: dict[tuple[str, Action], set[int]] = field(default_factory=dict)  # of the effects that remain
    superseded: set[tuple[str, Action]] = field(default_factory=set)  # a colleague has replaced the job's value
    lost_edits: set[tuple[str, Action]] = field(default_factory=set)
    stock_error: int = 0  # how far the shared counter is from the number of orders


@dataclass(frozen=True)
class Decision:
    """An open incident. One about a whole tool has an empty `job`."""

    job: str
    kind: str


@dataclass
class QueueLog:
    """What the queue has seen, by job id. A job that it has not acknowledged is a dead letter."""

    acknowledged_at_ms: dict[str, int] = field(default_factory=dict)
    killed: set[str] = field(default_factory=set)  # in their first delivery


@dataclass
class Verdict:
    """Counts of jobs, by kind. Each job is in one of the first three fields."""

    done: Counter[str] = field(default_factory=Counter)
    sold_out: int = 0
    never_done: Counter[str] = field(default_factory=Counter)
    wrong: Counter[str] = field(default_factory=Counter)  # each job under its gravest fault
    silently_wrong: int = 0  # with neither an incident nor a dead letter
    charged_again: Counter[str] = field(default_factory=Counter)
    need_operator: int = 0  # wrong, never done or with an incident
    decisions: Counter[str] = field(default_factory=Counter)
    stock_error: int = 0
    durations_ms: dict[str, list[int]] = field(default_factory=dict)  # from arrival to acknowledgement, if done


def judge(jobs: Iterable[Job], books: Books, log: QueueLog, decisions: Collection[Decision]) -> Verdict:
    verdict = Verdict(decisions=Counter(each.kind for each in decisions), stock_error=books.stock_error)
    with_incident = {each.job for each in decisions}
    for job in jobs:
        kind = "chats" if job.is_chat else "batch jobs"
        is_acknowledged = job.id in log.acknowledged_at_ms
        is_done = not any(_is_missing(books, (job.id, action)) for action in job.actions)
        if is_done:
            verdict.done[kind] += 1
        elif job.is_sold_out or job.is_rejected:
            verdict.sold_out += 1
        else:
            verdict.never_done[kind] += 1
        if fault := next(_find_faults(job, books, is_done=is_done, is_acknowledged=is_acknowledged), None):
            verdict.wrong[fault] += 1
            verdict.silently_wrong += is_acknowledged and job.id not in with_incident
        has_ended_well = not fault and (is_done or job.is_sold_out or job.is_rejected)
        verdict.need_operator += not has_ended_well or job.id in with_incident
        if _is_charged_again(job, books):
            verdict.charged_again[f"sold-out {kind}" if job.is_sold_out else kind] += 1
        if is_done and is_acknowledged:
            for group in (kind, f"killed {kind}") if job.id in log.killed else (kind,):
                verdict.durations_ms.setdefault(group, []).append(log.acknowledged_at_ms[job.id] - job.arrives_at_ms)
    return verdict


def _is_missing(books: Books, subject: tuple[str, Action]) -> bool:
    return not books.effects[subject] and subject not in books.superseded


def _is_charged_again(job: Job, books: Books) -> bool:
    refunds = books.cancelled[job.id, Action.CHARGE]
    return refunds > 0 and refunds + books.effects[job.id, Action.CHARGE] > 1


def _find_faults(job: Job, books: Books, *, is_done: bool, is_acknowledged: bool) -> Iterator[str]:
    """Yield what is wrong in a job's books, the gravest first."""
    counts = [books.effects[job.id, action] for action in job.actions]
    paid, booked, mailed = (books.offers.get((job.id, action), set()) for action in WITH_OFFER)
    if job.is_rejected:
        if any(books.effects[job.id, action] for action in job.actions if action is not Action.MAIL):
            yield "rejected, but not taken back"
        return
    if max(counts) > 1:
        yield "an effect doubled"
    if is_acknowledged and not is_done:
        yield "acknowledged with an effect missing"
    if not is_done and books.effects[job.id, Action.CHARGE]:
        yield "charged for nothing"
    if len(paid | booked) > 1:
        yield "paid for one offer, booked another"
    if any((job.id, action) in books.lost_edits for action in job.actions):
        yield "a colleague's edit lost"
    if not is_done and any(counts):
        yield "another effect left behind"
    if len(paid | booked | mailed) > 1:
        yield "the email names another offer"
