"""What an adapter reports about a run's conversation, most of it before the start."""

from __future__ import annotations

from collections.abc import Callable, Iterable

from amends.common.wording.notes import join_note
from amends.integrations._unclassified import Unclassified
from amends.integrations.agents.begin.arrival import adopt
from amends.integrations.agents.begin.retries import UndoneTask, find_state, find_undone
from amends.integrations.agents.conversation.decisions import Action, Continuation, read_intent
from amends.integrations.agents.conversation.differences import Shown
from amends.integrations.agents.conversation.messages import warn_of_generated_thread
from amends.integrations.agents.conversation.notes import Note
from amends.integrations.agents.run.results import RunResults
from amends.integrations.agents.state.reports import Reports
from amends.tools.errors import AmendsError


class RunPreparation(RunResults):
    """The part of `Run` that decides which task it belongs to, and what its model is told."""

    _reports: Reports

    def follow(self, previous: str) -> None:
        """Name the thread's previous task before the start, if that was not known to `Protection.run`."""
        run = self._context
        adopt(run, run.decision._replace(previous=run.name_task(previous)))

    def discard_pause(self, *, is_interrupted: bool) -> None:
        """Report, before the start, that the framework discards a pause of the previous task, which is then undone.

        A task that is kept open is continued instead, unless the framework `is_interrupted`. In a chat, every new
        message ends a pause, and the task is kept.
        """
        self._reports.discards_pause = True
        self._reports.is_interrupted = is_interrupted
        self._reports.discards_kept_task = is_interrupted or self._context.settings.keep_open is None

    def note_no_approval(self, *, is_message: bool) -> None:
        """Report, before a resume starts, that its input is a new message, or else declines every waiting call.

        The stored conversation may still wait at the pause of a task that has ended. In a chat, the run then begins a
        new `task`, and the adapter must keep the waiting calls from running.
        """
        self._reports.approves_nothing = True
        self._reports.is_message = is_message

    def allow_regenerating(self, when: Callable[[], bool] = lambda: True) -> None:
        """Report, before the start, that the message may be answered again if its earlier tasks recorded no call.

        Args:
            when: Tells a request for another answer from a duplicate. It is called only if the message has been
                answered before, and may block.
        """
        if self._context.settings.unclassified is not Unclassified.ALLOW:  # or else an effect may have no record
            self._reports.may_regenerate = when

    def note_conversation(self, *, shown: Iterable[str] | None = None, is_whole: bool = False) -> None:
        """Report, before the start, that the stored conversation ends with the previous task, or has no task.

        The model is then told of the calls of any task that has succeeded since, as before an edited message.
        If the run resumes a task that was killed, it is told of that task's calls that are not `shown`.

        Args:
            shown: The ids of the calls whose results it shows. Pass them if it is known to be a branch, which may end
                in the middle of the previous task.
            is_whole: That branch is known to go to the end of the previous task.
        """
        self._reports.shown = Shown(None if shown is None else frozenset(shown), is_whole)

    def note_results(self, ids: Iterable[str]) -> None:
        """Report, before the start, the calls whose successful results the model will see.

        Without this, it is told of every call of an interrupted turn, and its first repeat of each is not made.
        """
        self._reports.results = Shown(frozenset(ids))

    def forbid_continuing(self) -> None:
        """Report, before the start, that this resume must not become a new task, because it has calls in progress."""
        self._reports.may_continue = False

    def note_generated_thread(self, how_to_name: str, *, may_be_lost: bool = True) -> None:
        """Report, before the start, that the thread's id is new and not the application's, and how to give it one.

        Args:
            may_be_lost: A conversation would lose that id if the process died during this run.
        """
        if self._context.message:
            warn_of_generated_thread(how_to_name)
        if may_be_lost:
            self._reports.how_to_name = how_to_name

    def note_refusal(self, error: AmendsError) -> None:
        """Report that the adapter raises this error instead of starting the run, so that the notice says so."""
        self._context.notice.refusal = error

    def read_intent(self, input: Continuation) -> Action:
        """Say, before the start of a resume, what an input means that need not be one. Blocks."""
        return read_intent(input, find_state(self._context))

    def find_undone(self) -> UndoneTask | None:
        """Return, before the start of a resume, what its task has done if that may be tried again. Blocks.

        This waits up to `report_within` for a rollback that is in progress.

        Raises:
            LedgerUnavailable: The task's status cannot be read.
        """
        return find_undone(self._context)

    def retry(self, name: str, shown: Iterable[str]) -> None:
        """Turn the resume of such a task into a new task, from a state of the conversation without its calls.

        Args:
            name: Identifies the state in which the earlier try has ended, so that a second click is a duplicate.
            shown: The ids of the calls whose results the conversation shows in the state from which the task begins.
        """
        self._reports.retry = name
        self.note_conversation(shown=shown)
        self.allow_regenerating()

    def save_bookmark(self, bookmark: str) -> None:
        """Before the end, record a short text about how a conversation ends that has no place for a task's id."""
        self._context.names.save(Note(bookmark=bookmark))

    @property
    def may_have_bookmark(self) -> bool:
        """After the start, whether the thread's last successful task has saved one, or amends cannot be asked yet."""
        return bool(self._context.bookmark) or self._context.is_ahead

    def compare_bookmark(self, is_present: Callable[[str], bool]) -> bool:
        """Return, after the start, whether the conversation has been edited, so that it lacks that bookmark's place.

        A run that has begun without amends finds that out before its first side effect, and stops.
        """
        self._reports.has_bookmark = is_present
        return self._context.is_edited

    def add_edit_note(self, shown: Iterable[str], told: str) -> str:
        """Like `note_conversation`, after the start, for a branch that may end anywhere. Blocks.

        Returns what this has added to `note`, as a note of its own, or "". It omits what the notes in `told` say.
        """
        run = self._context
        assert run.earlier is not None
        branch = Shown(frozenset(shown))
        undone = run.earlier.work.describe_shown_rollbacks(branch, told, run.toolbox)
        note = join_note(part for part in (*undone, run.find_standing(branch, None)) if part not in told)
        run.note = f"{run.note}\n{note}".strip()
        return note
