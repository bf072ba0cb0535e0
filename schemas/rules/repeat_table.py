"""The table that decides what a call gets if it may repeat an earlier one. No I/O.

A caller finds the earlier call, describes it in an `EarlierCall`, asks `decide`, and carries out the decision. The
first row of `TABLE` that applies, and has a cell in the caller's column, decides.

| Column      | The earlier call was made                       | Described by                                    |
|-------------|-------------------------------------------------|-------------------------------------------------|
| `workflow`  | in this workflow, perhaps before a resume       | `producers.deduplication.repeated_steps`        |
| `job`       | by an earlier try of this job                   | the same, and `kept_calls` beside it            |
| `chat`      | by another turn of this chat                    | `LostWrite` in `integrations.agents.writes`     |
| `sub_agent` | by another agent of this task                   | `RunWrite` in the same package                  |

The two left columns are carried out by `repeated_steps.build_answer`, and the two right ones by
`integrations.agents.call.repeated_calls`. A call that they let through as NEW still passes its own workflow's column.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Literal, NamedTuple

from amends.schemas._record import Record
from amends.schemas.rules.repeats import Fate, Likeness


class EarlierCall(Record, kw_only=True):
    """An earlier call, as it concerns a new one. The defaults describe an equal call that is plainly in effect.

    A caller leaves a field at its default if no row of its column reads it.
    """

    # Whether the two calls are the same.
    likeness: Likeness = Likeness.EQUAL
    is_of_other_tool: bool = False  # the program has used one `call_id` for two tools
    is_ambiguous: bool = False  # the new call may just as well stand for another call
    may_have_other_objects: bool = False  # the objects that the ledger cannot record may differ
    is_on_other_object: bool = False  # a model has planned it again, for another `self`

    # What has become of the earlier call. If it has neither succeeded nor is unanswered, it had no effect.
    has_succeeded: bool = True
    is_unanswered: bool = False  # it may have taken effect
    is_running: bool = False  # in this process, or in another one if the tool has no key
    is_in_open_task: bool = False  # it was made by a task of the thread that overlaps this one
    fate: Fate = Fate.IN_EFFECT  # what the agent's later calls have done to it
    is_overwritten: bool = False  # the job has set its value more than once
    is_doubted: bool = False  # its transaction was not committed, `verify` misses it, or its token has been renewed
    has_lost_rows: bool = False  # its transaction was not committed, and its tool can never be sent again
    is_cancelled: bool = False  # `verify` says that someone has undone it, or misses it even after a re-send
    is_verified: bool = True  # `verify` has been asked, or need not be

    # Its result.
    is_only_probed: bool = False  # a probe has found its effect, and a re-send would get the result
    lacks_result: bool = False  # the job needs a result that the ledger does not have
    may_be_stale: bool = False  # a re-send is safe, and may give another result or finish half-done work

    # What its tool allows.
    can_resend: bool = False  # the service would apply it once
    has_valid_key: bool = False  # the service would answer with its first result
    sets_value: bool = False
    refuses_duplicates: bool = False  # a model has planned it again, and the tool has `duplicates="refuse"`

    # What the new call's maker knows.
    is_own: bool = False  # this process has sent it
    is_seen: bool = False  # the model has been given its result, or has been questioned about it
    counts_calls: bool = False  # a second equal call means a further effect, as it does in code
    is_news: bool = False  # no answered turn has been told of it
    is_retried: bool = False  # this turn answers the same message again

    @property
    def is_plain_repeat(self) -> bool:
        """Whether it is equal, has succeeded, and no later call may have changed its effect."""
        return self.likeness is Likeness.EQUAL and self.has_succeeded and self.fate is Fate.IN_EFFECT


class Decision(NamedTuple):
    """What a call gets. Without `why`, the caller explains it in its own words."""

    action: str
    why: str = ""

    def because(self, why: str) -> Decision:
        return self._replace(why=why)


NEW = Decision("new")
"""The call is made."""
REPLAY = Decision("replay")
"""The call gets the recorded result."""
VERIFY = Decision("verify")
"""The tool's `verify` is asked first, if it has one. The call is doubted if the effect is gone, or else replayed."""
RESEND = Decision("resend")
"""The call is sent again, under its first key if the tool takes one."""
FETCH = Decision("fetch")
"""The call is sent again under its first key, only to get its result."""
QUESTION = Decision("question")
"""The model hears of the earlier call instead, and may insist."""
WAIT = Decision("wait")
"""The call is not made while the earlier one is running or has an unknown outcome."""
REFUSE = Decision("refuse")
"""The call is not made, and its caller gets `OutcomeUnknown`."""
ALREADY_DONE = Decision("already done")
"""The call is not made, and its caller gets `AlreadyDone`."""
ID_TAKEN = Decision("id taken")
"""The call is not made, because its id names another call."""
AFRESH = Decision("afresh")
"""The job, which can neither wait nor answer a question, is rolled back. Its next try starts afresh."""

OTHER_ARGUMENTS = "{} was called with other arguments before. Other work needs other `resources`, or a `call_id`"
OTHER_OBJECTS = (
    "an earlier call has the same recorded arguments, but it is unknown whether its unrecordable objects were the "
    "same; pass ids instead of objects"
)
STILL_GONE = (
    "an earlier try has made this call, and its verify handler no longer finds the effect. Someone may have cancelled "
    "it, or verify may not see the job's open transaction. To give such a job up at once, list OutcomeUnknown in its "
    "fail_on, and do not deliver it again, because that would make a new call. If the job itself cancels the call, "
    "make both calls inside `once`"
)
_REVERTED = "the job has itself undone its call of {}. Leave clean-up to amends, or make both calls inside `once`"
_NO_RESULT = (
    "the result of {} cannot be rebuilt. Return plain data or annotate its type, with a class that is imported at run "
    "time, or give the tool a key"
)
_MAY_BE_UNDONE = "the same call was made earlier, and it is unknown whether a later call by the agent has undone it"
_MAY_BE_ANOTHER = "an equal call on another object has an unknown outcome, and the two may be the same call"
_UNCOMMITTED = "the same call has written in a transaction that was not committed, and cannot be sent again under a key"


class Row(NamedTuple):
    """A situation, and what each caller does in it. A caller without a cell goes on to the next row."""

    applies: Callable[[EarlierCall], bool]
    workflow: Decision | None = None
    job: Decision | None = None
    chat: Decision | None = None
    sub_agent: Decision | None = None


TABLE = (
    # --- The earlier call's effect has been taken back or replaced.
    # The agent has booked, cancelled, and books again. A workflow does not match a model's call to such a step.
    Row(lambda it: it.fate is Fate.TAKEN_BACK, job=AFRESH.because(_REVERTED), chat=NEW, sub_agent=NEW),
    # Support has refunded the payment, and its service would answer the key as if it had not. A model may insist on
    # a new payment only for a new message, after an answered turn has heard of the first one.
    Row(lambda it: it.is_cancelled and not (it.is_news or it.is_retried), chat=QUESTION),
    Row(lambda it: it.is_cancelled, job=REFUSE.because(STILL_GONE), chat=REFUSE),
    # A try has set a status to "active" and then to "failed", so a replay of "active" would be untrue.
    Row(lambda it: it.sets_value and it.is_overwritten, job=RESEND),
    # Setting a value twice does no harm.
    Row(lambda it: it.sets_value and not it.is_plain_repeat, sub_agent=NEW),
    # --- It is unclear whether the two calls are the same.
    Row(lambda it: it.is_of_other_tool, workflow=ID_TAKEN, job=ID_TAKEN),
    Row(lambda it: it.is_ambiguous, workflow=REFUSE, job=AFRESH),
    Row(lambda it: it.may_have_other_objects, workflow=WAIT.because(OTHER_OBJECTS), job=AFRESH),
    Row(lambda it: it.is_on_other_object and not it.has_succeeded, workflow=WAIT.because(_MAY_BE_ANOTHER), job=AFRESH),
    # --- The earlier call has not succeeded, as far as anyone knows.
    # The user has sent her message twice, and the other task gives the answer.
    Row(lambda it: it.is_in_open_task, chat=WAIT),
    Row(lambda it: it.refuses_duplicates and not it.has_succeeded, workflow=WAIT, job=AFRESH),
    Row(lambda it: it.is_running, workflow=WAIT, job=AFRESH),
    # Its answer was lost, or its process was killed. If it is not sent again, a compensator asks its probe.
    Row(lambda it: it.is_unanswered and it.can_resend, workflow=RESEND, job=RESEND),
    Row(lambda it: it.is_unanswered, workflow=REFUSE, job=AFRESH, chat=REFUSE, sub_agent=REFUSE),
    # It was refused, or a probe has found no effect.
    Row(lambda it: not it.has_succeeded, workflow=NEW, job=NEW),
    # --- The earlier call has succeeded, but the new one may not simply get its result.
    # The model insists after a question, or code makes a second equal call on purpose.
    Row(lambda it: it.is_seen and (it.counts_calls or not it.is_plain_repeat), chat=NEW, sub_agent=NEW),
    # The agent has called the tool that cancels such calls, perhaps for this one.
    Row(lambda it: it.fate is Fate.IN_DOUBT, workflow=REFUSE.because(_MAY_BE_UNDONE), job=AFRESH),
    Row(lambda it: it.refuses_duplicates or it.is_on_other_object, workflow=ALREADY_DONE, job=ALREADY_DONE),
    # Its effect may be gone. A new key could book twice, because `verify` may only be lagging.
    Row(lambda it: it.is_doubted and it.can_resend, workflow=RESEND, job=RESEND, chat=RESEND),
    Row(lambda it: it.is_doubted and it.sets_value, workflow=RESEND, job=RESEND),
    # Without any key, only a new call can bring the rows back, so a model may insist.
    Row(lambda it: it.is_doubted and it.has_lost_rows, chat=QUESTION),
    Row(lambda it: it.is_doubted, workflow=REFUSE.because(_UNCOMMITTED), job=AFRESH, chat=REFUSE),
    # It is only similar, as a booking with a new memo is, or a later call may have changed its effect. A workflow has
    # no cell, because it makes a similar call. `CallLog._mark_if_similar` then has an incident opened.
    Row(lambda it: not it.is_plain_repeat, job=AFRESH.because(OTHER_ARGUMENTS), chat=QUESTION, sub_agent=QUESTION),
    # Its result is missing or out of date.
    Row(lambda it: it.is_only_probed, workflow=FETCH, job=FETCH),
    Row(lambda it: it.lacks_result and it.has_valid_key, job=FETCH),
    Row(lambda it: it.lacks_result, job=AFRESH.because(_NO_RESULT)),
    Row(lambda it: it.may_be_stale, job=RESEND),
    # --- The earlier call is equal and in effect, unless a hold has lapsed or a colleague has cancelled it.
    Row(lambda it: not it.is_verified, job=VERIFY, chat=VERIFY),
    # An answered turn has been told of it, so the user may want a further one.
    Row(lambda it: not it.is_news, chat=QUESTION),
    Row(lambda it: True, workflow=REPLAY, job=REPLAY, chat=REPLAY, sub_agent=REPLAY),
)


def decide(earlier: EarlierCall, column: Literal["workflow", "job", "chat", "sub_agent"]) -> Decision:
    """Return what a new call gets, given one earlier call."""
    row = next(each for each in TABLE if getattr(each, column) and each.applies(earlier))
    decision: Decision = getattr(row, column)
    if decision is AFRESH and earlier.is_own:  # a try that has itself sent the call can wait for it, as a workflow does
        return row.workflow or decision
    return decision
