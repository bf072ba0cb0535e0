"""The rules for a task that is kept open for its thread's next message. No I/O.

A run that keeps its task open says so in a heartbeat, and then pauses the workflow. That tells this pause from one at
an interrupt, which a new message does not continue.

Resuming a workflow takes it away from whichever process runs it, so two messages must not both resume it. Each first
writes a claim, and only the one whose claim comes first in the ledger continues. A claim lapses after `CLAIM_LASTS_MS`,
because its process may have died before it resumed the workflow.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable

from amends.integrations.agents.ending import Ending, why_failed
from amends.schemas.facts import PAUSED, Party, WorkflowEvent, WorkflowStatus
from amends.tools.errors import AmendsError

KEPT_OPEN = "kept_open"
"""The attribute of the heartbeat that precedes the pause of a task that is kept open."""

CLAIM = "continued_by"
"""The attribute of a heartbeat that claims a paused task. Its value is unique to the claim."""

ONLY_IF_KEPT = "only_if_kept"
"""The attribute of a claim that is void if another run has since paused the task at an interrupt or for an approval."""

CLAIM_LASTS_MS = 30_000
REASON = "kept open for the next message"


class Turns:
    """The summary of one workflow's pauses and claims.

    Attributes:
        is_paused: Whether the last run has paused the workflow.
        is_kept: Whether that pause waits for the thread's next message.
        claim: The claim that may resume the paused workflow, or "".
        continued: How many later messages have continued the task.
    """

    def __init__(self, events: Iterable[object] = ()) -> None:
        self.is_paused = self.is_kept = self._is_announced = False
        self.claim, self.continued = "", 0
        self._owner, self._claimed_at_ms = "", 0
        self.add(events)

    def add(self, events: Iterable[object]) -> None:
        """Add the next events of the workflow."""
        for event in events:
            if not isinstance(event, WorkflowEvent) or event.writer is not Party.AGENT:
                continue
            if event.status is WorkflowStatus.STARTED:
                if not self._owner or event.attributes.get("on_existing") == "resume":
                    self.is_paused = self.is_kept = self._is_announced = False
                    self._owner, self.claim = event.instance, ""
            elif CLAIM in event.attributes:
                self._add_claim(event)
            elif event.instance == self._owner:
                self._is_announced |= KEPT_OPEN in event.attributes
                if PAUSED in event.attributes:
                    self.is_paused, self.is_kept = True, self._is_announced

    def _add_claim(self, event: WorkflowEvent) -> None:
        is_claimable = self.is_kept if ONLY_IF_KEPT in event.attributes else self.is_paused
        if is_claimable and (not self.claim or event.timestamp_ms - self._claimed_at_ms > CLAIM_LASTS_MS):
            self.continued += not self.claim
            self.claim, self._claimed_at_ms = event.attributes[CLAIM], event.timestamp_ms


def may_keep_after(cause: BaseException | None) -> bool:
    """Return whether a run that ends with `cause` may be kept open. A cancellation and amends' own errors end it."""
    if isinstance(cause, ExceptionGroup):
        return all(map(may_keep_after, cause.exceptions))
    return cause is None or (isinstance(cause, Exception) and not isinstance(cause, AmendsError))


def ask_rule(rule: Callable[[Ending], bool], ending: Ending) -> tuple[str, Exception | None]:
    """Return the reason for operators if the task is to stay open, or else "", and the rule's own error, if any.

    A broken rule keeps the task open, because that choice can be corrected and a rollback cannot. An exception is named
    only by its type, since its message may quote a secret of an earlier turn, which this process does not know.
    """
    try:
        wanted = rule(ending)
        if not isinstance(wanted, bool):
            raise TypeError(f"the `keep_open` rule must return True or False, not a {type(wanted).__name__}")
    except Exception as error:
        return f"{REASON}: its `keep_open` rule raised {type(error).__name__}", error
    if not wanted:
        return "", None
    raised = "" if ending.error is None else f"the run raised {type(ending.error).__name__}"
    why = "; ".join(filter(None, (raised, why_failed(ending, ending.missing, None))))
    return (f"{REASON}: {why}" if why else REASON), None
