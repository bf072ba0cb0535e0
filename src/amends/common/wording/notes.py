"""What a model reads at the start of a turn, and as the result of `undo_last_request`."""

from __future__ import annotations

# --- the results of `undo_last_request`, which also returns some of a customer's sentences ----------------------------

UNDO_RESULT = "{} This tool undoes only one request for each message of the user."
UNDO_UNAVAILABLE = "Nothing was undone, because undo is not available in this conversation."
NOTHING_TO_UNDO = "Nothing was undone, because no earlier change is known."
