"""Builds a run's call records from its step events, whether they are new or read from the ledger. No I/O."""

from __future__ import annotations

import itertools
from collections.abc import Callable, Iterable, Mapping
from operator import attrgetter
from typing import Protocol

from amends.integrations.agents.base.ending import CallRecord
from amends.integrations.agents.conversation.notes import CallWithoutStep, Note, read_note
from amends.integrations.agents.conversation.notices import NoticeItem
from amends.integrations.agents.errors import ErrorText, ErrorWording, NotRun
from amends.integrations.agents.tools.toolbox import called_as, declared_effect
from amends.producers.extension.model import qualified_name
from amends.schemas.attributes.calls import ABANDONED, KEPT, LATE, MADE_BY
from amends.schemas.attributes.contracts import DECLARED
from amends.schemas.attributes.undos import UNCHANGED
from amends.schemas.contract import Contract, Effect
from amends.schemas.facts import ACCEPTED, INTERRUPTED, StepEvent, StepStatus, WorkflowEvent, WorkflowStatus
from amends.schemas.rules.abandoned_calls import steps_in
from amends.schemas.rules.call_results import add_result
from amends.schemas.rules.late_requests import PROMPT_MS
from amends.schemas.rules.parent_child import UNDONE_BY_RELATIVE
from amends.schemas.serialization.codec import UnreadableRecord, decode_as

_NOT_FAILURES = (qualified_name(NotRun), INTERRUPTED)
_ERROR_WORDING = qualified_name(ErrorWording)
_ERROR_TEXTS = (qualified_name(ErrorText), _ERROR_WORDING)
_WRAPPER = "#wrapper"  # part of the call id of a wrapper's own step
_OUTCOMES = frozenset({StepStatus.SUCCEEDED, StepStatus.FAILED, StepStatus.UNKNOWN})


def build_note(call: CallRecord) -> Note:
    """Return the note by which a call without a step still counts after a resume."""
    saved = CallWithoutStep(call.tool, call.succeeded, call._effect, call._digest, call._step_id, call._call_id)
    return Note(call_without_step=saved)


_clock = itertools.count(1)  # All journals share it, so that a sub-agent's calls can be ordered among its parent's.


class AttemptListener(Protocol):
    """Receives a journal's attempts with side effects. `repeats.index.CallIndex` implements it."""

    def begin(self, event: StepEvent, contract: Contract, record: CallRecord) -> None: ...
    def end(self, event: StepEvent) -> None: ...
    def drop(self, attempt: str) -> None: ...


class Journal:
    """The attempts of one workflow. Each method is atomic enough for parallel calls, so there is no lock."""

    def __init__(self, listener: AttemptListener) -> None:
        self._attempts: dict[str, CallRecord] = {}
        self._dropped: set[str] = set()  # steps that a service accepted and never carried out
        self._given_up: set[str] = set()  # attempts whose result nobody waits for
        self._wrappers: dict[str, bool] = {}  # call id of a wrapper's own step -> whether it succeeded
        self._listener = listener
        self.starts: dict[str, StepEvent] = {}  # of the side effects, with their results, by step id
        self.has_error_text = False
        self.not_repeated: list[str] = []  # see `Run.not_repeated`
        self.reworded: dict[str, NoticeItem] = {}  # those that were questioned, until the model insists
        self.not_run: dict[str, CallRecord] = {}  # by tool, a last call that has failed without making a step
        self.all_not_run: dict[str, CallRecord] = {}  # all such calls, by `call_ids.name_call`
        self.inherited: set[str] = set()  # the steps of earlier processes

    def note_insisting(self, started: StepEvent) -> None:
        """Stop reporting a questioned call as not repeated, now that it is made."""
        for key in (started.call_digest, f"{started.attributes.get(MADE_BY)} {started.tool_name}"):
            if (item := self.reworded.pop(key, None)) and item.tool in self.not_repeated:
                self.not_repeated.remove(item.tool)

    def calls(self) -> tuple[CallRecord, ...]:
        """Return the attempts, oldest first. One that has not ended is a failure with an unknown outcome."""
        return tuple(self._attempts.values())

    def load(self, history: Iterable[object], find_turn: Callable[[str], str | None] = lambda _: None) -> None:
        """Add the events of the processes that ran the workflow earlier. `find_turn` takes a step's call id."""
        runs: set[str] = set()

        def name_turn(call_id: str) -> str | None:
            turn = find_turn(call_id)
            return None if turn is None else f"run {len(runs)}/{turn}"  # a later run may give a response the same name

        for event in history:
            if isinstance(event, StepEvent) and _WRAPPER in event.call_id:
                self.note_wrapper(event)
            elif isinstance(event, StepEvent) and event.call_id.endswith(UNDONE_BY_RELATIVE):  # from release 0.4.0
                continue
            elif isinstance(event, StepEvent) and event.status is StepStatus.STARTED:
                self.begin(event, _contract_of(event), name_turn(event.call_id))
            elif isinstance(event, StepEvent):
                self.end(event)
            elif isinstance(event, WorkflowEvent):
                is_of_accepted_run = event.status is WorkflowStatus.HEARTBEAT or not runs
                if is_of_accepted_run:  # a run that was refused writes no heartbeat
                    runs.add(event.instance or min(runs, default=""))
                    self._load_heartbeat(event, name_turn)
        self.inherited = {call._step_id for call in self.calls()}

    def _load_heartbeat(self, event: WorkflowEvent, name_turn: Callable[[str], str | None]) -> None:
        add_result(self.starts, event)
        note = read_note(event)
        if note.call_without_step is not None:
            tool, succeeded, effect, digest, step_id, call_id = note.call_without_step
            why = "" if succeeded else "it was rejected"  # the reason is not saved, because it may quote a secret
            record = self.add(CallRecord(tool, succeeded, succeeded, why, effect, digest, step_id))
            record._turn = name_turn(call_id)
            record._call_id = call_id
        kept = steps_in(event.attributes, KEPT)
        abandoned = steps_in(event.attributes, ABANDONED)
        revises_calls = kept or abandoned or note.kept_open
        if revises_calls:
            for call in self.calls():
                call.succeeded = call._step_id in kept or (call.succeeded and call._step_id not in abandoned)
                call._is_handled = call._is_handled and call._step_id not in abandoned
                call.from_earlier_turn |= note.kept_open
        for step_id in event.handled:
            attempts = [call for call in self.calls() if call._step_id == step_id]
            if attempts:
                call = attempts[-1]
                call._is_left = call._is_error_text
                call._is_handled = not call._is_error_text

    def begin(self, event: StepEvent, contract: Contract, turn: str | None) -> None:
        """Add an attempt from its STARTED event."""
        now = next(_clock)
        name = called_as(contract)
        effect = declared_effect(contract)
        record = CallRecord(name, False, None, "", effect, event.call_digest, event.step_id, now, now, turn)
        record._call_id = event.call_id
        record._overwrites = event.captured is not None
        record._payloads = {"input": event.input_payload, "captured": event.captured}
        record._touches = event.touches
        record._is_request = event.is_request
        record._is_slow = contract.probe is not None and contract.call.settle_ms > PROMPT_MS
        self._attempts.setdefault(event.attempt, record)
        if effect is not Effect.NONE:
            self.starts[event.step_id] = event
            self._listener.begin(event, contract, self._attempts[event.attempt])

    def end(self, event: StepEvent) -> CallRecord | None:
        """Apply a later event of an attempt. Return the attempt if the event is its outcome and it was made."""
        record = self._attempts.get(event.attempt)
        status = event.status
        error = event.error
        is_control_flow = error is not None and error.type in _NOT_FAILURES
        if status is StepStatus.NOT_EXECUTED or is_control_flow:
            self._attempts.pop(event.attempt, None)
            self._listener.drop(event.attempt)
            return None
        if record is None or status not in _OUTCOMES:
            return None
        self._listener.end(event)
        add_result(self.starts, event)
        record._payloads["output"] = event.output_payload
        record.took_effect = None if status is StepStatus.UNKNOWN else status is StepStatus.SUCCEEDED
        if UNCHANGED in event.attributes:  # it keeps its place among the calls, and settles the repeats that it held up
            for attempt, held in list(self._attempts.items()):
                is_repeat = attempt.startswith("#") and held._step_id == event.step_id  # `add` makes these keys
                if is_repeat and held.took_effect is None:
                    held.took_effect = False
            return record
        if error is not None and error.type in _ERROR_TEXTS:
            record._is_error_text = self.has_error_text = True
            record._is_guess = error.type == _ERROR_WORDING
        is_unanswered = status is StepStatus.UNKNOWN and not (error and error.type in (ACCEPTED, *_ERROR_TEXTS))
        record._may_land_for_good = is_unanswered and record._effect is Effect.IRREVERSIBLE
        if LATE not in event.attributes and event.attempt not in self._given_up:  # or else nobody received it
            record._ended = next(_clock)
            error = None if event.may_repeat else error  # the caller got the result of the client's last try
            record.succeeded = error is None or (error.type == ACCEPTED and event.output_payload is not None)
            record.error = "" if error is None else error.message or error.type.rpartition(".")[2]
        return record

    def give_up(self, attempt: str) -> None:
        """Count an attempt that is still running as failed from now on, because its caller has stopped waiting."""
        self._given_up.add(attempt)
        if (record := self._attempts.get(attempt)) is not None:
            record._ended = next(_clock)
            record.error = "it did not finish in time"

    def add(self, record: CallRecord) -> CallRecord:
        """Add a call for which no event was written, because it was rejected or answered from the record."""
        record._began = record._ended = next(_clock)
        for call in self.calls():
            if call._step_id == record._step_id != "":
                record._payloads = call._payloads
        self._attempts[f"#{record._began}"] = record
        return record

    def effect_of(self, attempt: str) -> Effect:
        """Return the effect class that an attempt's tool declares."""
        record = self._attempts.get(attempt)
        return Effect.NONE if record is None else record._effect

    def has_succeeded(self, call_id: str) -> bool:
        """Return whether the call with this id has succeeded."""
        return any(call.succeeded and call._call_id == call_id for call in self.calls())

    def is_repeat(self, digest: str, call_id: str) -> bool:
        """Return whether the result of an equal call first went to another tool call than this one.

        It did not if a resumed run replays this call, or if this call retries one whose answer was lost.
        """
        equal = (call for call in reversed(self.calls()) if call.succeeded and call._digest == digest)
        first_receivers = {call._step_id: f"{call._call_id}#" for call in equal}  # a step's id may extend its call's
        return bool(first_receivers) and not any(id.startswith(f"{call_id}#") for id in first_receivers.values())

    def note_wrapper(self, event: StepEvent) -> None:
        """Apply an event of a wrapper's own step, which is not among the `calls`."""
        self._wrappers[event.call_id] = self._wrappers.get(event.call_id) or event.status is StepStatus.SUCCEEDED

    def id_of_wrapper(self, tool_call_id: str, digest: str, *, is_retry: bool) -> str:
        """Return the call id of a wrapper's own step. A wrapper that has not finished runs again, as a new step."""
        prefix = f"{tool_call_id}{_WRAPPER}/{digest}/"
        number = next(n for n in itertools.count() if f"{prefix}{n}" not in self._wrappers)
        last = f"{prefix}{number - 1}"
        return last if self._wrappers.get(last) and not is_retry else f"{prefix}{number}"

    def find_step(self, digest: str) -> str:
        """Return the latest step with this call digest that may have taken effect, or ""."""
        steps = (call for call in reversed(self.calls()) if call._digest == digest and call.took_effect is not False)
        return next((call._step_id for call in steps), "")

    def resolve(self, took_effect: Mapping[str, bool | None]) -> None:
        """Apply what has been found out about steps with unknown outcomes."""
        for call in self.calls():
            found = took_effect.get(call._step_id)
            if call.took_effect is None and found is not None:
                call.took_effect = found
                if call.succeeded and not found:
                    call.succeeded = False
                    call.error = "it was accepted, but never carried out"
                    self._dropped.add(call._step_id)

    def has_failed_call(self) -> bool:
        return not all(map(attrgetter("succeeded"), self.calls()))

    def has_unknown(self) -> bool:
        """Return whether the outcome of a call with a contract is unknown."""
        calls = self.calls()
        settled = {call._step_id for call in calls if call.took_effect}
        calls = tuple(call for call in calls if not call._is_handled and not call._is_left)
        return any(
            call.took_effect is None and call._effect is not Effect.UNCLASSIFIED and call._step_id not in settled
            for call in calls
        )

    def can_resolve_later(self) -> bool:
        """Return whether an unknown outcome is slow to resolve, and the model relies on none of the unknown calls."""
        return any(call._is_slow for call in self.calls() if call.took_effect is None) and not self.relies_on_unknown()

    def relies_on_unknown(self) -> bool:
        """Return whether the model has taken a call for a success whose outcome is unknown."""
        return any(call.succeeded for call in self.calls() if call.took_effect is None)

    def find_steps_only_of(self, call_ids: Iterable[str]) -> set[str]:
        """Return the steps whose result only these tool calls have received."""
        prefixes = tuple(id + separator for id in call_ids for separator in "#/")  # a step's id may extend its call's
        answered = [call for call in self.calls() if call._is_successful_write]
        of_others = {call._step_id for call in answered if not f"{call._call_id}#".startswith(prefixes)}
        return {call._step_id for call in answered} - of_others

    def unreported_steps(self) -> set[str]:
        """Return the steps that the ledger could take for part of the success, although they count as failed."""
        calls = self.calls()
        reported = {call._step_id for call in calls if call.succeeded}
        failed = {call._step_id for call in calls if call.took_effect is not False and not call._is_handled}
        left = {call._step_id for call in calls if call._is_left}
        return (failed | self._dropped) - reported - left - {""}


def _contract_of(started: StepEvent) -> Contract:
    try:
        contract = decode_as(Contract, started.contract or b"")
        declared_effect(contract)  # raises ValueError for an effect class that this release does not know
    except (UnreadableRecord, ValueError):
        return Contract(started.tool_name, Effect.NONE, attributes={DECLARED: started.side_effect_classification})
    return contract
