"""The rules for a task that is kept open for its thread's next message. No I/O."""

from __future__ import annotations

from collections.abc import Callable

from amends.integrations.agents.base.ending import Ending, why_failed
from amends.tools.errors import AmendsError

KEPT_OPEN_REASON = "kept open for the next message"


def name_pause(turn: int, response: str | None) -> str:
    """Return what identifies the pause at a model's response. A framework may number each turn's responses from 0."""
    return f"pause {turn}>{response}"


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
        return f"{KEPT_OPEN_REASON}: its `keep_open` rule raised {type(error).__name__}", error
    if not wanted:
        return "", None
    raised = "" if ending.error is None else f"the run raised {type(ending.error).__name__}"
    why = "; ".join(filter(None, (raised, why_failed(ending, None))))
    return (f"{KEPT_OPEN_REASON}: {why}" if why else KEPT_OPEN_REASON), None
