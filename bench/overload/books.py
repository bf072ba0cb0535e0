"""Judge a load by the service's books. All times are on the machine's monotonic clock."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Sequence
from dataclasses import dataclass, field
from typing import NamedTuple

from bench.report import Figures, percentile
from bench.workload.jobs import Job

BOOKS = "overload.books"
"""The file's name in the working directory, which all processes of a run share."""
DONE, UNDONE = "done", "undone"
JOB = Job("O", 2, 25, "two steps, after which 4% of workflows fail")


class Attempt(NamedTuple):
    """What the caller of one workflow saw. `error` names the exception that left its block."""

    workflow: str
    began: float
    ended: float
    error: str = ""
    is_confirmed: bool = False


@dataclass(slots=True)
class Account:
    """When each seat of a workflow was reserved, and every time at which it was released."""

    done: dict[str, float] = field(default_factory=dict)
    undone: dict[str, list[float]] = field(default_factory=dict)


Books = defaultdict[str, Account]


def parse_books(text: str) -> Books:
    books: Books = defaultdict(Account)
    for line in text.split("\n")[:-1]:  # the last line may be incomplete
        what, workflow, seat, at = line.split()
        if what == DONE:
            books[workflow].done[seat] = float(at)
        else:
            books[workflow].undone.setdefault(seat, []).append(float(at))
    return books


def is_completed(attempt: Attempt, account: Account) -> bool:
    return not attempt.error and len(account.done) == JOB.steps and not account.undone


def completed_per_s(attempts: Sequence[Attempt], books: Books, from_s: float, to_s: float) -> float:
    """Return the rate at which workflows were completed between two times, which count from the load's start."""
    start = min(each.began for each in attempts)
    ends_s = (each.ended - start for each in attempts if is_completed(each, books[each.workflow]))
    return sum(from_s <= end_s < to_s for end_s in ends_s) / (to_s - from_s)


def judge_undos(attempts: Sequence[Attempt], books: Books) -> Figures:
    """Count the undos of workflows that raised. An undo's delay counts from its workflow's last effect."""
    failed = [books[each.workflow] for each in attempts if each.error]
    delays_s = [times[0] - max(account.done.values()) for account in failed for times in account.undone.values()]
    return {
        "due": sum(len(account.done) for account in failed),
        "ran": len(delays_s),
        "repeated": sum(len(times) - 1 for each in attempts for times in books[each.workflow].undone.values()),
        "p50_s": percentile(delays_s, 0.5),
        "p99_s": percentile(delays_s, 0.99),
    }


def judge(attempts: Sequence[Attempt], books: Books, seconds: float) -> Figures:
    """Return the figures of a load that was offered for `seconds`."""
    start = min(each.began for each in attempts)
    raised = [each for each in attempts if each.error]
    returned = [each for each in attempts if not each.error]
    confirmed = [each if each.is_confirmed else each._replace(error="unconfirmed") for each in attempts]
    refusals_s = [each.ended - each.began for each in raised if not books[each.workflow].done]
    return {
        "workflows": len(attempts),
        "offered_per_s": sum(each.began < start + seconds for each in attempts) / seconds,
        "completed_per_s": completed_per_s(attempts, books, 0, seconds),
        "second_half_per_s": completed_per_s(attempts, books, seconds / 2, seconds),
        "second_half_confirmed_per_s": completed_per_s(confirmed, books, seconds / 2, seconds),
        "completed": sum(is_completed(each, books[each.workflow]) for each in returned),
        "unconfirmed": sum(not each.is_confirmed for each in returned),
        "undone_after_returning": sum(bool(books[each.workflow].undone) for each in returned),
        "failed": len(raised) - len(refusals_s),
        "refused": len(refusals_s),
        "refusal_p50_s": percentile(refusals_s, 0.5),
        "refusal_p99_s": percentile(refusals_s, 0.99),
        "undos": judge_undos(attempts, books),
    }
