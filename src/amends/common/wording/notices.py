"""What a customer reads: a turn's notice, a receipt and a card. The card's script has only its own few `words`."""

from __future__ import annotations

from collections.abc import Sequence

_LABELS_MAX = 20

# --- the label of a change that has none ------------------------------------------------------------------------------

DELEGATED = "delegated work"
TRANSACTION = "a change in the database"
SOME_TRANSACTIONS = "{} of {} changes in the database"

# --- a turn's notice --------------------------------------------------------------------------------------------------

ITEMS = {
    "kept": "This request was interrupted. These steps were done by then: {}.",
    "done": "{} was done.",
    "not_done": "{} was not done.",
    "taken_back": "{} was attempted, and any effect of it was then undone.",
    "unknown": "{} did not finish, and is being checked.",
    "not_repeated": "{} was asked for again, and was not repeated.",
    "failed": "This request did not finish.",
    "undone": "These steps of it were undone: {}.",
    "stays": "These steps of it could not be taken back: {}.",
    "may_remain": "These steps of it may remain, and are being checked: {}.",
    "unsettled": "A part of this request did not finish, so these steps may be undone where that is possible: {}.",
    "undoing": "What was done for it is being undone, and some of it may remain.",
    "unconfirmed": "This request could not be confirmed, so it may be undone. If so, the next reply will say it.",
    "unfinished": "This request has not finished, so what was done for it may be undone.",
    "earlier_kept": "An earlier request had taken these steps before it was interrupted: {}.",
    "earlier_undone": "These steps of an earlier request were undone: {}.",
    "earlier_stays": "These steps of an earlier request could not be taken back: {}.",
    "earlier_may_remain": "These steps of an earlier request may remain, and are being checked: {}.",
    "earlier_incomplete": "These steps of an interrupted request may be incomplete or no longer in effect: {}.",
    "earlier_undoing": "What was done for an earlier request is being undone, and some of it may remain.",
    "refused_later": "{} was accepted earlier, but was not done.",
    "other_version": "These steps of another version of this conversation were not undone: {}.",
    "approval_withdrawn": "The step that was waiting for approval was not done. Please ask again if you want it.",
    "receipt": "{}",
    "busy": "An earlier request is still in progress. Please send this one again in a moment.",
    "duplicate": "This request has arrived before or is out of date, so nothing more was done for it.",
    "expired": "This request belongs to an earlier one that has failed, expired or been undone. Please ask again.",
    "not_started": "This request could not be started, so nothing more was done for it.",
}
"""By the kind of a `NoticeItem`. A sentence that begins with a label is repeated for each label."""
LASTING_ITEMS = {
    **ITEMS,
    "unknown": "{} was not confirmed at the time.",
    "earlier_may_remain": "These steps of an earlier request were still being checked at the time: {}.",
    "earlier_undoing": "What was done for an earlier request was still being undone at the time.",
}
"""For a notice that is stored, and shown beside a receipt. The receipt says what has become of a call since."""
NOTHING_LEFT = "The last request did not finish and has left no change, so nothing more was undone."
UNDONE_BEFORE = "The last change had been undone already, so nothing more was undone."

# --- a receipt --------------------------------------------------------------------------------------------------------

NOT_FOUND = "not found"
NOT_AUTOMATIC = "not automatic"
HEADINGS = {
    "undone": "Undone",
    "partial": "Undone with changes by our staff, so a part may remain",
    NOT_FOUND: "Nothing was found to undo for",
    "pending": "Not undone yet",
    "changed": "Not undone, because it has been changed or used since",
    "undoable": "Done",
    "unconfirmed": "Not confirmed yet",
    "stays": "Cannot be taken back",
    "final": "Done permanently, so this request cannot be undone",
    NOT_AUTOMATIC: "Cannot be undone automatically, so this request stays",
}
"""By the state of a `Change`, in the order in which a receipt lists them."""
AFTER_REFUSAL = {**HEADINGS, "undoable": "Not undone"}  # someone may have overwritten it
BESIDE_UNDONE = {"final": "Not undone, and stays in effect"}
"""Replaces a heading once a part of the request has been undone, as after an operator has accepted a loss."""
REFUSALS = {
    "unknown": "This request was not found. It has not begun yet, or is too old to undo.",
    "no_consent": "Undo is not available for this request.",
    "expired": "The time for undoing this has passed.",
    "too_large": "Too much was changed to undo this here.",
    "final": "This cannot be undone, because one of its steps is final.",
    "later": "A later request has made changes too. Undo that first.",
    "changed": "This was not undone, because a part of it has been changed or used since.",
    "replaced": "This has been run again since.",
    "busy": "A request is still in progress. Please try again in a moment.",
    "unchecked": "This was not undone, because a service could not be checked. Please try again later.",
    "unfinished": "Only a part has been undone so far. Please try again in a moment.",
    "missed": "A part of this could not be found, and may still be in place. Please check it.",
    "cancelled": "This had already been cancelled, and will not be run again.",
}
"""By a receipt's `refusal`. Those for `changed` and `final` are needed only if no listed change has that heading."""
OPERATOR = "A part cannot be undone automatically, and has been passed on to our staff."
NO_CHANGE = "Nothing was changed."

# --- a card, which has its turn's state, then its receipt, and then its notice ----------------------------------------

STATES = {
    "interrupted": "This request was interrupted.",
    "failed": "This request did not succeed.",
    "unavailable": "The status of this request is not available right now.",
}
GIVEN_UP = "An unconfirmed attempt was undone"
GIVEN_UP_STAYS = "An unconfirmed attempt may have gone through"


def list_labels(heading: str, labels: Sequence[str]) -> str:
    """Return a sentence such as "Done: a visit, its payment."."""
    rest = f" and {len(labels) - _LABELS_MAX} more" if len(labels) > _LABELS_MAX else ""
    return f"{heading}: {', '.join(labels[:_LABELS_MAX])}{rest}."
