"""What an adapter has reported about a run. No I/O. Each field belongs to a method of `Run`, which explains it."""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable
from dataclasses import dataclass, field
from typing import Any

from amends.integrations.agents.conversation.differences import Shown


@dataclass(slots=True)
class Reports:
    """The reports so far. Threads only assign to its fields and add to its collections, so there is no lock."""

    result: Any = None  # finish
    pause_reason: str | None = None  # pause
    objection: str = ""  # reject
    results: Shown = field(default_factory=Shown)  # note_results
    may_continue: bool = True  # forbid_continuing
    gave_up: str = ""  # give_up
    has_progressed: bool = False  # note_progress
    is_cancelled: bool = False  # note_cancellation
    is_checkpointed: bool = False  # note_checkpoints
    is_pause_unnamed: bool = False  # note_unnamed_pause
    has_read_note: bool = False  # note
    resumed_response: str | None = None  # note_response, before the start
    response: str | None = None  # note_response
    discards_pause: bool = False  # discard_pause
    is_interrupted: bool = False  # discard_pause
    discards_kept_task: bool = False  # discard_pause
    approves_nothing: bool = False  # note_no_approval
    is_message: bool = False  # note_no_approval
    may_regenerate: Callable[[], bool] | None = None  # allow_regenerating
    shown: Shown | None = None  # note_conversation
    has_bookmark: Callable[[str], bool] | None = None  # compare_bookmark
    retry: str = ""  # retry
    unanswered: list[str] = field(default_factory=list)  # note_unanswered: the ids under which the calls are recorded
    why_not_continuable: str = ""  # forbid_keeping
    remedy_for_unsaved: str = ""  # note_unsaved
    how_to_name: str = ""  # note_generated_thread
    rehearsed_error: Exception | None = None  # `rehearse` ends the run with it, in place of its answer
    seen: list[tuple[str | None, str]] = field(default_factory=list)  # saw: tool-call ids and names
    passed: list[tuple[str | None, str]] = field(default_factory=list)  # skipped, call

    def find_bypassed(self) -> list[str]:
        """Return the tools whose calls the transcript shows although they have not passed the hook."""
        passed = {id for id, _ in self.passed}
        unnamed = Counter(name for id, name in self.seen if not id) - Counter(name for _, name in self.passed)
        return sorted({*unnamed, *(name or id for id, name in self.seen if id and id not in passed)})
