"""What becomes of a chat's paused task if its user never answers the pause.

The user may type something else, or leave. No run of the task is alive then, so the run that pauses prepares its report
of success in advance. The thread's next task sends that report, or the processor applies it when the pause expires. A
paused task without one is rolled back.
"""

from __future__ import annotations

import msgspec

from amends.schemas._record import replace
from amends.schemas.attributes.calls import ABANDONED
from amends.schemas.attributes.undos import REPLIES_WITHIN
from amends.schemas.facts import WorkflowEvent, WorkflowStatus
from amends.schemas.rules.late_requests import PROMPT_MS


class PreparedSuccess(msgspec.Struct, frozen=True):
    """The success of a paused workflow as it stands, without the calls that wait.

    Attributes:
        abandoned, handled: Step ids, as in a SUCCEEDED (see `abandoned_calls`).
        at_expiry: It also applies if the pause expires.
    """

    abandoned: tuple[str, ...] = ()
    handled: tuple[str, ...] = ()
    at_expiry: bool = False

    def to_event(self, template: WorkflowEvent) -> WorkflowEvent:
        """Return the report of success for the workflow and the owner that `template` names."""
        attributes = {ABANDONED: " ".join(self.abandoned), REPLIES_WITHIN: str(PROMPT_MS)}
        return replace(template, status=WorkflowStatus.SUCCEEDED, handled=self.handled, attributes=attributes)


def read_prepared_success(text: str) -> PreparedSuccess | None:
    """Decode the attribute, or return None if it is empty or invalid."""
    try:
        return msgspec.json.decode(text, type=PreparedSuccess)
    except msgspec.DecodeError:
        return None
