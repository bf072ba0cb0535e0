"""A turn's outcome, which joins its receipt and its notice.

The receipt and the turn's state come from the ledger, so any process can read them. The notice exists only in the
request that ran the turn. It adds what a receipt lacks, such as a call that was not done.
"""

from __future__ import annotations

from collections import defaultdict
from dataclasses import dataclass
from functools import partial
from typing import Any

from amends.common.wording import notices
from amends.integrations.agents.conversation.messages import Turn
from amends.producers import Receipt
from amends.producers.extension import in_own_thread, perform
from amends.producers.extension.model import Request, Work, decoded_contract, read_label
from amends.schemas.attributes.chats import ROLLED_BACK_AT
from amends.schemas.attributes.undo_requests import UNDONE_BY
from amends.schemas.attributes.workflows import PAUSED
from amends.schemas.commands import Phase, StatusRecord
from amends.schemas.contract import stays_after_undo
from amends.schemas.facts import StepEvent
from amends.schemas.rules.interrupted_turns import is_answered, is_interrupted
from amends.schemas.rules.jobs import Attempt, judge_attempt
from amends.schemas.rules.threads import name_thread
from amends.schemas.rules.undo_requests import PARTIAL, CallState
from amends.tools.errors import LedgerUnavailable, LedgerUncertain


@dataclass(frozen=True, slots=True)
class Outcome:
    """What has become of a chat's turn, from `read_outcome`.

    Attributes:
        state: `answered`, `paused`, `interrupted`, `failed` if it is rolled back, or `undone` once an Undo has begun.
            It is `unknown` if the turn has not begun, is running or is forgotten, and `unavailable` while amends is
            down.
        receipt: Its changes, and whether they can be undone.
        turn: The request that has run it, if its notice is to be included.
    """

    state: str
    receipt: Receipt
    turn: Turn | None = None
    _can_continue: bool = False
    _given_up: str = ""

    @property
    def can_retry(self) -> bool:
        """Whether to offer Retry, which sends the message again under the same id."""
        is_put_off = self.turn is not None and self.turn._is_put_off
        return self._can_continue or is_put_off

    def text(self) -> str:
        """Return English sentences for the user, or "" if nothing was changed and nothing went wrong."""
        sentences = [notices.STATES.get(self.state, ""), _describe(self.receipt), self._given_up]
        if self.turn is not None:
            has_receipt = self.state not in ("unknown", "unavailable")
            sentences.append(self.turn._beside_receipt if has_receipt else self.turn.notice)
        return " ".join(filter(None, sentences))

    def as_json(self) -> dict[str, Any]:
        """Return the outcome for a browser. Of each call, it has only the label and the state.

        A call without an answer is `unconfirmed` here, even if it would be final.
        """
        receipt = self.receipt
        return {
            "state": self.state,
            "text": self.text(),
            "can_undo": receipt.can_undo,
            "can_retry": self.can_retry,
            "refusal": receipt.refusal,
            "needs_operator": receipt.needs_operator,
            "changes": [{"label": each.label, "state": each._shown_state} for each in receipt.changes],
        }


UNAVAILABLE = Outcome("unavailable", Receipt("", refusal="unchecked"))


def read_outcome(message_id: object, *, thread: object, turn: Turn | None = None, keep_later: bool = False) -> Outcome:
    """Return the outcome of a turn that has `undo_for`. While amends is down, the outcome says so.

    Args:
        message_id: The id that `answering` got.
        thread: The conversation of the user who asks. Take it from your login.
        turn: What `answering` has yielded, to include its notice.
        keep_later: As for `undo`.

    Raises:
        ValueError: `thread` is None or empty.
    """
    if thread in (None, ""):
        raise ValueError(f"thread must be the id of the caller's conversation, not {thread!r}")
    work = Work(Request(str(message_id), name_thread(f"{thread}/"), keep_later=keep_later))
    try:
        receipt = perform(work, work.read_for_outcome(), None)
    except (LedgerUnavailable, LedgerUncertain):
        return Outcome(UNAVAILABLE.state, UNAVAILABLE.receipt, turn)
    if not work.tries:
        return Outcome("unknown", receipt, turn)
    state = "undone" if _is_undone(work) else _classify(work.own)
    if turn is not None and _is_outdated(turn, state):
        turn = None  # Another delivery of the message has run.
    is_latest = list(work.listed)[-1:] == [work.own.workflow_id]
    is_rolled_back = state == "failed" and judge_attempt(work.own) is Attempt.UNDONE
    may_run_again = state == "interrupted" or is_rolled_back
    return Outcome(state, receipt, turn, is_latest and may_run_again, _describe_given_up(work.given_up, receipt))


async def read_outcome_async(message_id: object, **options: Any) -> Outcome:
    """Async version of `read_outcome`."""
    return await in_own_thread(partial(read_outcome, message_id, **options))


def _is_outdated(turn: Turn, state: str) -> bool:
    if state == "undone":
        return turn.is_refused
    return state == "answered" and turn._is_put_off


def _is_undone(work: Work) -> bool:
    """A Retry that has only replayed calls has nothing of its own to roll back, so its earlier tries count too."""
    undone = [each for each in work.tries if UNDONE_BY in each.attributes]
    began_ms = work.own.started_at_ms
    return any(each is work.own or int(each.attributes.get(ROLLED_BACK_AT, 0)) >= began_ms for each in undone)


def _classify(task: StatusRecord) -> str:
    if is_answered(task):
        return "answered"
    if is_interrupted(task):
        return "interrupted"
    if task.phase is not Phase.RUNNING:
        return "failed"
    return "paused" if PAUSED in task.attributes else "interrupted"  # A stopped turn stays open for a while.


def _describe(receipt: Receipt) -> str:
    """Return a receipt's text, and why its changes have no Undo button."""
    if receipt._is_from_undo or receipt.refusal in ("missed", "too_large"):  # The text has the reason.
        return receipt.text()
    if not receipt.changes:
        return ""
    has_work = any(each.state not in (CallState.UNDONE, PARTIAL, CallState.STAYS) for each in receipt.changes)
    if has_work and receipt.refusal not in ("", "busy"):  # "Try again" would read as if this turn had failed.
        return f"{receipt.text()} {receipt._explain()}".rstrip()
    return receipt.text()


def _describe_given_up(calls: list[StepEvent], receipt: Receipt) -> str:
    """Name the calls that got no result and were undone, unless the receipt has the same call. An email stays."""
    listed = {each._started.call_digest for each in receipt.changes}
    labels = defaultdict[str, list[str]](list)
    for call in calls:
        contract = decoded_contract(call.contract)
        stays = contract is not None and stays_after_undo(contract)
        heading = notices.GIVEN_UP_STAYS if stays else notices.GIVEN_UP
        if stays or call.call_digest not in listed:
            labels[heading].append(read_label(call))
    return " ".join(notices.list_labels(heading, named) for heading, named in labels.items())
