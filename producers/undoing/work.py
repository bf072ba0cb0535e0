"""Reads the work that a request for an undo covers, and finds what is in its way. No I/O.

A request names a job, or a turn of a thread. It covers their child workflows, a turn's interrupted tries and retries,
and with `later` the turns after it. Any other later turn with changes is an obstacle, because it may rely on that work.
With `keep_later`, `later_calls` decides whether it does.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Reversible, Sequence
from typing import NamedTuple

from amends.producers.model.effects import ReadClock, ReadHistory, ReadLastStatus
from amends.producers.model.error_messages import ROLLBACK_PHASES
from amends.producers.model.ledger import HistoryGone
from amends.producers.model.rollback_report import build_workflow_story
from amends.producers.undoing.calls import Call, Finding
from amends.producers.undoing.later_calls import NAMES_MAX, Reach, ReachCache, describe_kept, find_missed, find_reliance
from amends.producers.undoing.receipts import Receipt
from amends.producers.undoing.turns import Flow, ListThread, LookUp, Turns, find_tries
from amends.schemas.attributes.calls import OPEN_LABEL
from amends.schemas.attributes.undo_requests import NOT_FOUND, OBJECTION, RECREATED, UNDONE_BY
from amends.schemas.attributes.workflows import PAUSE_KIND, PAUSED
from amends.schemas.commands import Phase, StatusRecord
from amends.schemas.facts import Resolution, StepEvent
from amends.schemas.keys import digest
from amends.schemas.rules.call_results import collect_starts
from amends.schemas.rules.interrupted_turns import is_answered
from amends.schemas.rules.pauses import PauseKind
from amends.schemas.rules.threads import Access, OlderTurn, has_changes, has_work, is_standing, name_thread, order_of
from amends.schemas.rules.undo_requests import CHANGED, FINAL, CallState, DryCheck, Entry, Offer, read_offer, shorten

_OPEN = (Phase.RUNNING, Phase.FINISHING)
_SETTLED = (CallState.UNDONE, CallState.STAYS)
_RESULT_WITHIN_RECORDS = 20_000


class Request(NamedTuple):
    """The arguments of `undo`."""

    id: str
    thread: str = ""  # the key of the thread that the work must belong to
    later: bool = False
    again: bool = False
    run: str = ""
    by: str = ""
    reason: str = ""
    within_ms: int = 0  # 0 for a receipt
    asker: str = ""  # the running task whose model has asked
    askers_calls: Sequence[StepEvent] = ()
    keep_later: bool = False
    access: Access = Access()


class RefusedError(Exception):
    """Its argument is the `Receipt.refusal`."""


class RunningError(RefusedError):
    """A task that the request covers has no offer yet, because it runs or has been killed."""

    def __init__(self, task: StatusRecord) -> None:
        super().__init__("busy")
        self.task = task


class Work:
    """What one request has read. Its flows raise RefusedError.

    Args:
        starts: STARTED events that need not be read from the ledger.

    Attributes:
        own: The task that the request names.
        tries: That task, with its interrupted tries and its retries.
        tasks: The root workflows to roll back, oldest first.
        calls: Their calls and those of their children, in the same order.
        kept: What a database is told of the later turns that stay.
        reaches: What is known of the calls of later turns. Requests that share it read each turn once.
        has_open_job: Whether any read has found a job that runs, or waits for its next try.
        given_up: The calls that got no result, and whose undos have run on their own.
    """

    own: StatusRecord

    def __init__(self, request: Request, starts: Iterable[StepEvent] = ()) -> None:
        self.request = request
        self.tries: list[StatusRecord] = []
        self.tasks: list[StatusRecord] = []
        self.calls: list[Call] = []
        self.reaches = ReachCache()
        self.has_open_job = False
        self.given_up: list[StepEvent] = []
        self.kept = DryCheck()
        self._turns = Turns(request.access)
        self._first = (0, 0)  # the order of the earliest try on which a later turn can rely
        self._undone_later: list[StatusRecord] = []
        self._missed: dict[str, Finding] = {}
        self._hidden: set[str] = set()  # the refusals for children's runs whose calls cannot be listed
        self._starts = {shorten(each.step_id): each for each in starts}
        self._outcomes: dict[str, StepEvent | Resolution] = {}
        self._read_to: dict[str, int] = {}  # by workflow id, the offset up to which its events have been read
        self._reason = ""

    @property
    def listed(self) -> dict[str, StatusRecord]:
        """The thread's latest turns, and the older ones that have been read, by id and oldest first."""
        return self._turns.listed

    @property
    def until_ms(self) -> int:
        tasks = {it.workflow_id: it for it in (*self.tasks, *(call.task for call in self.calls))}
        offers = (read_offer(each) for each in tasks.values() if each.phase not in ROLLBACK_PHASES)
        return min((offer.until_ms for offer in offers if offer), default=0)

    def build_receipt(self, refusal: str = "") -> Receipt:
        changes = tuple(call.as_change() for call in self.calls)
        request = self.request
        if "unfinished" in self._hidden and not refusal:
            refusal = "unfinished"
        if (self._missed or "missed" in self._hidden) and not refusal:
            refusal = "missed"
        needs_operator = any(each.state is CallState.PENDING and _awaits_operator(each.task) for each in self.calls)
        needs_operator |= any(each.task.incidents_open for each in self.calls if not each.was_found and each.cause)
        is_from_undo = request.within_ms > 0
        return Receipt(
            request.id, request.run, changes, self.until_ms, self._reason, refusal, is_from_undo, needs_operator
        )

    def mark(self, findings: Mapping[str, Finding]) -> None:
        """Note which calls are in the way, and why."""
        for number, call in enumerate(self.calls):
            finding = findings.get(call.started.step_id)
            if finding is not None and not finding.is_vague:
                state = CallState(finding.refusal) if finding.refusal in (CHANGED, FINAL) else call.state
                self.calls[number] = call._replace(
                    state=state, cause=finding.cause, was_found=finding.refusal != "missed"
                )

    def read(self, *, is_for_card: bool = False) -> Flow[None]:
        """Read the tasks and their calls. A card leaves those of a further message to that message's own card."""
        yield from self._read_own()
        own = self.own
        turns = self._turns
        yield from turns.read_tries(own)
        others = []
        for id, task in self.listed.items():
            if id not in (own.workflow_id, self.request.asker):
                others.append((yield from _refresh(task)) if _has_intent(task) else task)
        now_ms = (yield ReadClock()).wall_ms
        self.tries = find_tries(own, others)
        further = [it for it in self.tries if _is_further_message(it, own)]
        if is_for_card:
            self.tries = [it for it in self.tries if it not in further]
        # No turn can rely on a try that has changed nothing. An edit still drops all that has followed that try.
        counted = self.tries if self.request.later else [own, *filter(has_changes, self.tries)]
        self._first = first = min(map(order_of, counted))
        later = [it for it in others if it not in self.tries and order_of(it) > first]
        is_too_old = first <= turns.forgotten_to
        if self.request.later and not is_too_old:
            later += yield from turns.read(turns.list_older_after(first))
        self._undone_later = [it for it in later if it.phase in ROLLBACK_PHASES and has_changes(it)]
        is_repeat = require_offer(own).is_edited and not self.request.again
        covers_later = self.request.later and not (is_repeat or is_too_old)
        yield from self.read_calls(self._choose_tasks(later if covers_later else [], now_ms))

        if any(each.phase not in ROLLBACK_PHASES for each in self.tasks):
            is_forgotten = require_offer(own).thread and own.workflow_id not in self.listed
            if (is_forgotten and not is_too_old) or now_ms >= self.until_ms:
                raise RefusedError("expired")
            if turns.has_lost_try(self.tries):
                raise RefusedError("too_large" if turns.is_full else "expired")
        elif is_repeat or not self.request.later:
            return
        if is_too_old:  # a later turn may be missing
            raise RefusedError("too_large")
        if self.request.keep_later and further:
            raise RefusedError("later")
        yield from self._check_later_turns(later)

    def read_for_outcome(self) -> Flow[None]:
        """Like `read`, and fill `given_up`."""
        try:
            yield from self.read(is_for_card=True)
        except RefusedError:
            yield from self._read_given_up()
            raise
        yield from self._read_given_up()

    def _read_given_up(self) -> Flow[None]:
        for task in (each for each in self.tries if each.phase not in ROLLBACK_PHASES):
            for step in reversed(build_workflow_story(task).undone):
                if shorten(step.step_id) not in self._starts:
                    yield from self._read_events(task, require_offer(task))
                if started := self._starts.get(shorten(step.step_id)):
                    self.given_up.append(started)

    def _check_later_turns(self, later: list[StatusRecord]) -> Flow[None]:
        left = [each for each in later if each not in self.tasks]
        if any(_is_running(each) or each.open_undos for each in left):
            raise RefusedError("busy")
        standing = list(filter(is_standing, left))
        older = [each for each in self._turns.list_older_after(self._first) if each.is_standing]
        if standing or older:
            yield from self._keep(standing, older)

    def _keep(self, tasks: list[StatusRecord], older: list[OlderTurn]) -> Flow[None]:
        """Refuse, unless these later turns may stay. One that can go on may yet rely on the work."""
        if not self.request.keep_later or any(each.phase in _OPEN for each in tasks):
            raise RefusedError("later")
        unread = [each for each in older if self.reaches.find(each) is None]
        kept = [call for each in older for call in self.reaches.find(each) or ()]
        found = yield from self._turns.read(unread)
        if any(each.workflow_id in self._turns.older for each in unread):  # its calls are no longer known
            raise RefusedError("later")
        for task in (*found, *tasks):
            kept += yield from self._list_kept(task)
        reliance = find_reliance(self.calls, kept)
        self.mark(reliance)
        self.kept = describe_kept(self.calls, kept)
        if reliance or len(self.kept.kept_names + self.kept.kept_tags) > NAMES_MAX:
            raise RefusedError("later")

    def _list_kept(self, task: StatusRecord) -> Flow[list[Reach]]:
        if (kept := self.reaches.find(task)) is not None:
            return kept
        calls = yield from self._list_others(task)
        if calls is None:
            raise RefusedError("later")
        kept = [Reach(each) for each in calls if each.state is not CallState.UNDONE]
        if not any(each.child for each in require_offer(task).entries or ()):  # a child changes without its parent
            self.reaches.add(self.listed[task.workflow_id], kept)
        return kept

    def _list_others(self, task: StatusRecord) -> Flow[list[Call] | None]:
        """Return the calls of a turn that the request does not cover, or None if they are not all known."""
        other = Work(self.request)
        try:
            yield from other.read_calls([task], is_confirmed=True)
        except RefusedError:
            return None
        return None if other.has_open_job else other.calls

    def _choose_tasks(self, later: list[StatusRecord], now_ms: int) -> list[StatusRecord]:
        """Return the tasks to roll back. One without changes counts if that decides whether it runs again."""
        own = self.own
        offer = require_offer(own)
        covered = self.tries + [it for it in later if order_of(it) > order_of(own) and it.agent_id == own.agent_id]
        is_edit = self.request.later or self.request.again
        is_small_talk = offer.thread and is_answered(own) and not is_edit
        ends_own = has_changes(own) or (now_ms < offer.until_ms and not is_small_talk)
        chosen = [it for it in covered if it.phase in _OPEN or has_work(it)]
        if ends_own and own not in chosen:
            chosen.insert(0, own)
        return sorted(chosen, key=order_of)

    def _read_own(self) -> Flow[None]:
        """Find the task that the request names, and its thread. The request then names exactly that run."""
        request = self.request
        held = yield LookUp(request.id)
        offer = read_offer(held) if held else None
        thread = request.thread or _find_thread(request.id, offer)
        if thread:
            self._turns = Turns(request.access, *(yield ListThread(thread)))
            yield from self._turns.read_named(request.id)

        own = held or self.listed.get(request.id)
        is_in_thread = request.id in self.listed or (offer is not None and offer.thread == thread)
        if own is None and not request.thread:
            own = yield ReadLastStatus(request.id)  # which tells an expired job from an unknown one
        elif request.thread and not is_in_thread:  # the id may be that of a message
            own = _find_answer(request.id, self.listed.values())
            if own and read_offer(own):  # a running turn's new status could be the answer to another message
                own = yield from _refresh(own)
        if own is None and request.later and self._turns.is_full:  # the message may precede the turns that are listed
            raise RefusedError("too_large")
        if own is None or not request.access.reaches(own):
            raise RefusedError("unknown")
        run = digest(own.scope.encode())[:8]
        if request.run not in ("", run):
            raise RefusedError("replaced")
        if own.parent_workflow_id:
            raise RefusedError("no_consent")
        require_offer(own)
        self.own = own
        self.request = request._replace(id=own.workflow_id, run=run)
        self._reason = own.attributes.get(OBJECTION, "")

    def read_calls(self, tasks: list[StatusRecord], *, is_confirmed: bool = False) -> Flow[None]:
        """Make these the request's tasks."""
        calls = []
        self._hidden = set()
        for task in tasks:
            calls += yield from self._list_calls(task)
        self.tasks = tasks
        self.calls = calls
        has_new_id = any(RECREATED in each.attributes for each in (*tasks, *self._undone_later))
        if has_new_id or not all(each.was_found for each in calls):
            ids = {each.workflow_id for each in tasks}
            newer: list[Call] = []
            older = self._turns.list_older_after(self._first)
            self._undone_later += yield from self._turns.read(each for each in older if not each.is_standing)
            for task in (each for each in self._undone_later if each.workflow_id not in ids):
                others = yield from self._list_others(task)
                newer += others or ()
            self._missed = find_missed(calls, newer)
            self.mark(self._missed)
        if any(each.state is CallState.FINAL for each in calls) and not is_confirmed:
            raise RefusedError("final")

    def _list_calls(self, task: StatusRecord) -> Flow[list[Call]]:
        offer = require_offer(task)
        if offer.entries is None:
            raise RefusedError("too_large")
        if task.workflow_id == self.request.id:
            self._reason = task.attributes.get(OBJECTION, "")
        is_job = bool(task.parent_workflow_id or not offer.thread)
        self.has_open_job |= is_job and _may_go_on(task)
        not_found = set(task.attributes.get(NOT_FOUND, "").split())
        calls = []
        for entry in {each.child or each.step: each for each in offer.entries}.values():  # a child may be resumed
            if entry.child:
                of_child = yield from self._list_child(task, entry)
                calls += of_child
                starts = [each.state for each in offer.entries if each.child == entry.child]
                self._hidden.add(_explain_hidden_run(task, starts, of_child))
                continue
            has_grown = self._read_to.get(task.workflow_id, offer.last_offset) < offer.last_offset
            if has_grown or entry.step not in self._starts:
                yield from self._read_events(task, offer)
            if entry.step not in self._starts:
                raise RefusedError("expired")
            outcome = self._outcomes.get(entry.step)
            was_found = entry.state is not CallState.UNDONE or entry.step not in not_found
            calls.append(Call(task, self._starts[entry.step], entry.state, outcome, entry.is_unconfirmed, was_found))
        return calls

    def _list_child(self, parent: StatusRecord, entry: Entry) -> Flow[list[Call]]:
        child = yield LookUp(entry.child)
        if child is None:  # the processor has evicted it
            child = yield ReadLastStatus(entry.child)
        if child is None and entry.state is CallState.UNDOABLE:
            raise RefusedError("expired")
        link = (parent.workflow_id, parent.workflow_offset)
        if child is None or (child.parent_workflow_id, child.parent_workflow_offset) != link:
            return []
        if child.phase is Phase.COMPENSATED and UNDONE_BY not in child.attributes:  # it has failed by itself
            return []
        calls = yield from self._list_calls(child)
        if entry.state is CallState.UNDOABLE:  # a sub-agent may have issued a ticket, and then failed
            return [it._replace(state=CallState.FINAL) if it.is_left_for_good else it for it in calls]
        return [it._replace(state=entry.state) if it.state is CallState.UNDOABLE else it for it in calls]

    def _read_events(self, task: StatusRecord, offer: Offer) -> Flow[None]:
        self._read_to[task.workflow_id] = offer.last_offset
        try:
            history = yield ReadHistory(task.workflow_offset, offer.last_offset, task.workflow_id)
            has_open_label = any(isinstance(it, StepEvent) and OPEN_LABEL in it.attributes for _, it in history)
            if has_open_label:  # a tool returns after its last step
                last = min(task.folded_to, offer.last_offset + _RESULT_WITHIN_RECORDS)
                history = yield ReadHistory(task.workflow_offset, last, task.workflow_id)
        except HistoryGone:
            return
        events = [event for _, event in history]
        self._starts |= {shorten(id): started for id, started in collect_starts(events).items()}
        for event in events:
            if isinstance(event, StepEvent | Resolution) and event.output_payload:
                self._outcomes[shorten(event.step_id or "")] = event


def _explain_hidden_run(parent: StatusRecord, starts: list[CallState], listed: list[Call]) -> str:
    """Return the refusal for a child that looks undone although one of its runs is not, or "".

    Only a child's newest run is listed, and a job that is delivered again may have begun a new one. No run is listed
    once the child's status record has been deleted, so only its parent still knows of a loss.

    Args:
        starts: The state that the parent holds for each start of the child. The tries of one run share theirs.
    """
    if any(each.state not in _SETTLED for each in listed):
        return ""
    has_loss = parent.phase in ROLLBACK_PHASES and CallState.FINAL in starts
    if len(starts) == 1:
        return "missed" if has_loss and not listed else ""
    if CallState.PENDING in starts:
        return "unfinished"
    is_loss_listed = any(each.task.phase is Phase.CLOSED_WITH_LOSS for each in listed)
    return "missed" if has_loss and not is_loss_listed else ""


def _refresh(task: StatusRecord) -> Flow[StatusRecord]:
    """Return the processor's status of a task in place of the index's copy, unless it has evicted the task."""
    held = yield LookUp(task.workflow_id)
    return held or task


def _has_intent(task: StatusRecord) -> bool:
    """Return whether an undo has been announced. A second click may then find the index behind that rollback."""
    offer = read_offer(task)
    return offer is not None and offer.intent is not None


def _find_thread(workflow_id: str, offer: Offer | None) -> str:
    """Return the key of a task's thread, or "". A running turn has no offer, but a default id shows its thread."""
    if offer is not None:
        return offer.thread
    prefix, slash, _ = workflow_id.rpartition("/")
    return name_thread(prefix + slash) if slash else ""


def require_offer(task: StatusRecord) -> Offer:
    if (offer := read_offer(task)) is None:
        if task.phase is Phase.RUNNING:
            raise RunningError(task)
        raise RefusedError("busy" if task.phase in _OPEN else "no_consent")
    return offer


def _awaits_operator(task: StatusRecord) -> bool:
    """Return whether a rollback needs a decision. It may be one about a newer turn, whose undo comes first."""
    return bool(task.dead_undos) or (task.phase is Phase.TURNED and not task.open_undos)


def _may_go_on(task: StatusRecord) -> bool:
    """Return whether a task can make further calls without anyone's answer."""
    is_paused = PAUSED in task.attributes and task.attributes.get(PAUSE_KIND) != PauseKind.RETRY
    return task.phase in _OPEN and not is_paused


def _is_running(task: StatusRecord) -> bool:
    """Return whether a turn may be running. One that is only silent may wake, and rely on earlier work."""
    offer = read_offer(task)
    return offer.is_running if offer else task.phase in _OPEN


def _find_answer(message_id: str, tasks: Reversible[StatusRecord]) -> StatusRecord | None:
    """Return the latest task for a message. A running task has no offer, so it may be that one."""
    for task in reversed(tasks):
        if (offer := read_offer(task)) and offer.message == shorten(message_id):
            return task
    return next((it for it in tasks if it.phase in _OPEN and not read_offer(it)), None)


def _is_further_message(task: StatusRecord, own: StatusRecord) -> bool:
    """Return whether a later message has gone on with a turn's work, so that it can neither stay nor go unasked."""
    offer = read_offer(task)
    is_other_message = offer is not None and offer.message != require_offer(own).message
    return is_other_message and order_of(task) > order_of(own) and has_work(task)
