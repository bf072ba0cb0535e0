"""What a model reads at the start of a turn, and as the result of `undo_last_request`.

A note may stand before or after the user's message, and may be stored with the conversation.
"""

from __future__ import annotations

import json
from collections.abc import Iterable

NOTE_MARK = "[Note from amends, not from the user]"
"""The beginning of every note."""


def join_note(parts: Iterable[str]) -> str:
    """Return the note that has these parts, or "" if there is nothing to tell."""
    text = "\n".join(filter(None, parts))
    return text and f"{NOTE_MARK} {text}"


# --- a task that was rolled back --------------------------------------------------------------------------------------

_FAILED = "task in this conversation did not succeed, whatever was said above."
_TAKEN_BACK = (
    "task in this conversation was taken back on request. Do its work again only if the user's latest message asks "
    "for it."
)
UNDOING = " Its actions are being undone, which may fail."
NO_CHANGE = " It had changed nothing."
BEING_UNDONE = "being undone"
NOT_UNDONE = "not undone"
LASTING = "cannot be undone, so it stays if it took effect"
CALL_ID = " (call {})"
OPERATOR = "An operator will decide on what is not undone. Do not assume that it is present or gone."
MAY_BE_MORE = (
    "This list may be incomplete, and other tasks in this conversation may have been undone too. Look up the work of "
    "any earlier task before you rely on it."
)
RETRY_NOTE = f"{NOTE_MARK} An earlier try at this request has failed, and what it had changed was undone."


def introduce_rollback(reason: str | None, is_previous: bool, is_requested: bool) -> str:
    """Return the sentences before the list of a task's calls."""
    text = f"{'The previous' if is_previous else 'An earlier'} {_TAKEN_BACK if is_requested else _FAILED}"
    return text if reason is None else f"{text} The reason was: {json.dumps(reason, ensure_ascii=False)}."


def list_call(name: str, fate: str, arguments: str, residue: str = "", call_id: str = "") -> str:
    """Return a line such as `- book: undone (call 7) {"city": "Rome"}`."""
    left = residue and f"; it leaves behind: {residue}"
    return f"- {name}: {fate}{left}{call_id and CALL_ID.format(call_id)}{arguments}"


def describe_other_agent(tools: Iterable[str], is_undone: bool) -> str:
    """Describe the rollback of another agent's tasks."""
    what = "Its actions have been undone." if is_undone else "Some of its actions may not have been undone."
    return f"An earlier {_FAILED} {what} It had called {', '.join(tools) or 'no tool'}. Other tasks are unaffected."


# --- other work of which the conversation gives a wrong picture -------------------------------------------------------

OTHER_VERSION = "These calls were made for a version of this conversation that is not shown, and were not undone:"
PAUSED = (
    "The previous task in this conversation is paused and not finished. Its actions were not undone, so do not "
    "repeat them. They are undone only if that task fails or is not resumed in time."
)
REFUSED = "An earlier call of {} was accepted, but was never carried out. No other call was undone because of that."
UNDONE_AFTER_ERROR = (
    "An earlier call of {} gave an error or no result, so whatever it did was undone afterwards. Its effect is gone, "
    "even if a lookup has shown it."
)
DONE_DESPITE_ERROR = (
    "An earlier call of {} seemed to fail, but it has succeeded. Do not repeat it, unless the user wants it once more."
)
UNRESOLVED = (
    "An earlier call of {} got no result. If it has taken effect, it may yet be undone, so do not build on it even if "
    "a lookup shows it."
)

# --- a stored call that has no result ---------------------------------------------------------------------------------

OPEN_CALL = "The request was interrupted before this call's result was stored."
NO_RECORD = "Unless another note says otherwise, no effect of it is on record."
UNKNOWN = "Unless another note says what became of it, that is unknown."

# --- the results of `undo_last_request`, which also returns some of a customer's sentences ----------------------------

UNDO_RESULT = "{} This tool undoes only one request for each message of the user."
UNDO_UNAVAILABLE = "Nothing was undone, because undo is not available in this conversation."
NOTHING_TO_UNDO = "Nothing was undone, because no earlier change is known."
