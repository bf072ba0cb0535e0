"""The notice: what a person must know beside the model's answer. No I/O.

It is a list of items, and a text that is made from them. It names each call by its contract's label, and never quotes
an error, so an application can show it to its user as it is.
"""

from __future__ import annotations

import glob
from collections import Counter
from collections.abc import Iterable, Iterator, Mapping
from dataclasses import dataclass, field, replace
from fnmatch import fnmatchcase
from itertools import groupby

from amends.common.wording.notices import DELEGATED, ITEMS
from amends.integrations.agents.base.ending import CallRecord
from amends.integrations.agents.errors import EarlierTaskOpen
from amends.producers import Story
from amends.producers.extension.model import decoded_contract, read_label
from amends.schemas.commands import ToldStep
from amends.schemas.contract import stays_after_undo
from amends.schemas.facts import StepEvent
from amends.schemas.rules.labels import fill_label
from amends.schemas.rules.repeats import may_overlap
from amends.schemas.rules.undo_requests import shorten
from amends.tools.errors import AlreadyRunning, Rejected, WorkflowTurned


@dataclass(frozen=True, slots=True)
class NoticeItem:
    """One fact of a notice, for an application that has its own words or language.

    Attributes:
        kind: What has become of a call of this request: `kept` after an interruption, `not_done`, `unknown` or
            `not_repeated`, or in a rollback `undone`, `stays` or `may_remain`. The call of a failed or stopped
            sub-agent is `unsettled` until its rollback is over. For an earlier request, the kinds are `earlier_kept`,
            `earlier_undone`, `earlier_stays`, `earlier_may_remain`, `earlier_incomplete`, `refused_later` and
            `other_version`. A call is `done` if its result reads like an error, but its probe has found it. It is
            `taken_back` if it has failed, and any effect of it was then undone.
            These name no call: `failed`, `undoing`, `earlier_undoing`, `unconfirmed`, `unfinished`,
            `approval_withdrawn`, and for a refused request `busy`, `duplicate`, `expired` and `not_started`. The label
            of a `receipt` is the text of what `undo_last_request` has done.
        tool: The tool's name, or "".
        label: The contract's label with the call's values, or else the tool's name. Show it as text, not as HTML.
    """

    kind: str
    tool: str = ""
    label: str = ""


@dataclass(slots=True)
class Notice:
    """What a run has to tell. `Run` explains the fields that it exposes."""

    failed: list[CallRecord] = field(default_factory=list)
    refused: list[CallRecord] = field(default_factory=list)  # requests whose tools have caught the error
    all_failed: list[CallRecord] = field(default_factory=list)  # also those that a later success may have replaced
    labels: dict[str, str] = field(default_factory=dict)  # by tool, for the calls whose values are unknown
    undone_alone: set[str] = field(default_factory=set)  # the steps of failed calls of which nothing remains
    taken_back: set[str] = field(default_factory=set)  # the steps that the rollbacks of sub-agents have undone
    succeeded: set[str] = field(default_factory=set)  # tools
    done: list[CallRecord] = field(default_factory=list)  # their successful calls
    unsettled: list[CallRecord] = field(default_factory=list)  # those of sub-agents whose rollback is not over
    not_repeated: list[str] = field(default_factory=list)
    reworded: list[NoticeItem] = field(default_factory=list)  # the calls that got a similar call's result
    # By the label of a call that was like a lost one, that one's label, or None if it is among the `doubted`.
    done_instead: dict[str, str | None] = field(default_factory=dict)
    undone_before: dict[str, Story] = field(default_factory=dict)  # by workflow id
    discarded_pause: str | None = None
    has_withdrawn_request: bool = False  # that pause had a call that needed an operator's approval
    refusal: BaseException | None = None  # why the run was not started
    report: Story | None = None  # of the run's own rollback
    done_before: list[CallRecord] = field(default_factory=list)  # what had succeeded when the task was interrupted
    kept: list[StepEvent] = field(default_factory=list)  # the calls of interrupted turns that the conversation lacks
    continues: str = ""  # the interrupted tries that this request has continued, by their names from `shorten`
    is_cut_off: bool = False  # the run was stopped, so its calls without a result may yet be finished
    unsure: list[StepEvent] = field(default_factory=list)  # their calls that are unresolved or still being undone
    doubted: list[StepEvent] = field(default_factory=list)  # their calls that were not committed, or have lapsed
    standing: list[StepEvent] = field(default_factory=list)  # the calls that only another branch shows
    starts: dict[str, StepEvent] = field(default_factory=dict)  # by step id, for the labels
    refused_later: list[str] = field(default_factory=list)  # tools whose calls in earlier turns were never carried out
    thread: str | None = None
    workflow_id: str = ""  # once the run has started
    receipt: str = ""  # of `undo_last_request`
    may_be_undone: bool = False  # the run's success or pause is not in the ledger
    is_unjudged: bool = False  # the run has started, and has neither its answer nor its end

    def note_successes(self, tools: set[str]) -> None:
        """Note tools that have succeeded. That may make up for their failures in earlier sub-agents."""
        self.succeeded |= tools
        gone = (call for call in self.failed if call.took_effect is False or call._step_id in self.undone_alone)
        recovered = [call for call in gone if call.tool in tools]
        self.failed = [call for call in self.failed if call not in recovered]
        self.refused = [call for call in self.refused if call.tool not in tools]

    def note_answer(self) -> None:
        """Note that the run has not been interrupted again. Its answer covers the calls that its model has repeated."""
        repeated = {each._step_id for each in self.done if each not in self.done_before}
        unseen = (each._step_id for each in self.done_before if each._step_id not in repeated)
        self.kept += filter(None, map(self.starts.get, unseen))
        self.done_before = []

    def note_rollback(self, report: Story, writes: list[CallRecord]) -> None:
        """Note the run's own rollback. If that has not listed its steps yet, none of the run's writes is settled."""
        self.report = report
        if not (report.complete or report.steps):
            self.unsettled += self.done + writes
        self.done = []

    def include(self, inner: Notice) -> None:
        """Add what a sub-agent has to tell."""
        self.note_successes(inner.succeeded)
        self.failed += inner.failed
        self.unsettled += inner.unsettled
        report = inner.report or Story("")
        for step in report.steps:
            stays = step in report.undone and inner._stays(step.step_id)
            took_effect = None if step.is_open else stays
            failure = CallRecord(name_step(step), False, took_effect, "its sub-agent failed", _step_id=step.step_id)
            started = inner.starts.get(step.step_id)
            if step.is_open and started and started.captured is not None:  # another agent may have set the value too
                self.unsettled.append(failure)
            else:
                self.failed.append(failure)
            if not step.is_open:
                self.undone_alone.add(step.step_id)
        self.refused += inner.refused
        self.all_failed += inner.all_failed
        self.done += inner.done
        self.labels |= inner.labels
        self.starts |= inner.starts
        self.undone_alone |= inner.undone_alone
        self.taken_back |= inner.taken_back | {step.step_id for step in report.undone}
        self.not_repeated += inner.not_repeated
        self.reworded += inner.reworded
        self.may_be_undone |= inner.may_be_undone

    def omit_receipt(self) -> Notice:
        """Return a copy without what the request's receipt keeps current: its earlier tries, and its unanswered calls.

        It also has each failed call whose label no success has. If seat 3C fails and seat 4D is booked, the model may
        have corrected itself, or the user may have wanted both.
        """

        def of_others(calls: list[StepEvent]) -> list[StepEvent]:
            own = self.continues + shorten(self.workflow_id)
            return [each for each in calls if shorten(each.workflow_id) not in own]

        failed = self.failed + self._list_unmatched()
        failed = [each for each in failed if each.took_effect is False or not self.is_cut_off]
        failed = [each for each in failed if not self._is_in_outcome(each)]
        return replace(self, kept=of_others(self.kept), unsure=of_others(self.unsure), failed=failed, all_failed=[])

    def _list_unmatched(self) -> list[CallRecord]:
        """Return the failed calls whose label no success has."""
        return [each for each in self.all_failed if not self._is_done(self._label(each))]

    def _is_done(self, label: str) -> bool:
        return any(_may_match(label, self._label(each)) for each in self.done + self.done_before)

    def _is_for_other_item(self, failed: CallRecord) -> bool:
        """Return whether a tool has succeeded only for other resources than those of its failed call."""
        done = [each._touches for each in self.done + self.done_before if each.tool == failed.tool]
        return bool(done) and not any(may_overlap(each, failed._touches) for each in done)

    def list_items(self) -> list[NoticeItem]:
        """Return what there is to tell, perhaps with repeats."""
        items = [item for report in self.undone_before.values() for item in self._list_undos(report, "earlier_")]
        if self.continues:  # a Retry's answer covers what it has done again
            items = [each for each in items if each.kind != "earlier_undone" or not self._is_done(each.label)]
        items += [self._name("refused_later", tool) for tool in self.refused_later]
        items += [NoticeItem("other_version", each.tool_name, read_label(each)) for each in self.standing]
        items += [NoticeItem("earlier_kept", each.tool_name, read_label(each)) for each in self.kept]
        items += [NoticeItem("earlier_may_remain", each.tool_name, read_label(each)) for each in self.unsure]
        items += [NoticeItem("earlier_incomplete", each.tool_name, read_label(each)) for each in self.doubted]
        if self.receipt:
            items.append(NoticeItem("receipt", label=self.receipt))
        if self.has_withdrawn_request:
            items.append(NoticeItem("approval_withdrawn"))
        if self.refusal is not None:
            return [*items, NoticeItem(_classify_refusal(self.refusal))]
        if self.report is not None:
            return [*items, NoticeItem("failed"), *self._list_undos(self.report, "")]
        items += [self._name("kept", call.tool, call._step_id) for call in self.done_before]
        items += [self._name("done", call.tool, call._step_id) for call in self.done if call._is_guess]
        # A call that took effect is no slip that the model has corrected.
        others = [it for it in self._list_unmatched() if it.took_effect or self._is_for_other_item(it)]
        doubted = set(map(read_label, self.doubted))
        for call in self.failed + self.refused + others:
            is_stopped = call.took_effect is None and not call._step_id
            if is_stopped and self._label(call) in doubted:
                continue  # it has only repeated a doubted call, and nothing is being checked
            item = self._name(self._classify_failure(call), call.tool, call._step_id, call._label)
            has_acted = call.took_effect is not False or call._step_id in self.taken_back
            items.append(replace(item, kind="taken_back") if item.kind == "not_done" and has_acted else item)
        unsettled = (call for call in self.unsettled if not self._is_done(self._label(call)))
        items += [self._name("unsettled", call.tool, call._step_id) for call in unsettled]
        items += self._list_not_repeated()
        return [*items, NoticeItem("unconfirmed")] if self.may_be_undone else items

    def _list_not_repeated(self) -> Iterator[NoticeItem]:
        held_back = [each for each in self.reworded if each.label in self.done_instead]
        for each in held_back:
            other = self.done_instead[each.label]
            if other == each.label or each.label in map(read_label, self.starts.values()):
                yield self._name("not_repeated", each.tool, label=each.label)
            elif other is not None:  # an email to Bob does not repeat one to Ada
                if other:
                    yield NoticeItem("earlier_kept", each.tool, other)
                yield each
        for tool in Counter(self.not_repeated) - Counter(each.tool for each in held_back):
            labels = {read_label(each) for each in self.starts.values() if each.tool_name == tool}
            yield self._name("not_repeated", tool, label=min(labels) if len(labels) == 1 else "")
        # A slot on Tuesday is no answer to a request for Wednesday.
        yield from (it for it in self.reworded if it.label and it not in held_back and not self._is_done(it.label))

    def _classify_failure(self, call: CallRecord) -> str:
        is_gone = call.took_effect is False or call._step_id in self.undone_alone
        if not is_gone or call._may_land_for_good:
            return "unknown"
        if call.took_effect is False or not self._stays(call._step_id):
            return "not_done"
        return "stays" if call.took_effect else "unknown"  # an email's undo has taken nothing back

    def _is_in_outcome(self, call: CallRecord) -> bool:
        """Return whether an outcome reads a failed call from the ledger. It lacks a sub-agent's undone calls."""
        started = self.starts.get(call._step_id)
        if started is None or call.took_effect is False:
            return False
        return started.workflow_id == self.workflow_id or call._step_id not in self.undone_alone

    def _label(self, call: CallRecord) -> str:
        return self._name("", call.tool, call._step_id, call._label).label

    def _name(self, kind: str, tool: str, step_id: str = "", label: str = "") -> NoticeItem:
        started = self.starts.get(step_id)
        if started and read_label(started) != started.tool_name:
            label = read_label(started)
        if not label and tool in self.labels:
            label = fill_label(self.labels[tool], {})
        return NoticeItem(kind, tool, label or tool)

    def _list_undos(self, report: Story, prefix: str) -> list[NoticeItem]:
        if not report.complete:
            return [NoticeItem(f"{prefix}undoing")]
        staying = tuple(each for each in report.undone if self._stays(each.step_id))
        fates = {
            "undone": [it for it in report.undone if it not in staying],
            "stays": staying,
            "may_remain": report.open,
        }
        return [self._name(prefix + fate, name_step(it), it.step_id) for fate in fates for it in reversed(fates[fate])]

    def _stays(self, step_id: str) -> bool:
        """Return whether a step's undo has left it in place, as that of an email does."""
        started = self.starts.get(step_id)
        contract = decoded_contract(started.contract) if started else None
        return contract is not None and stays_after_undo(contract)


def list_items(notices: Iterable[Notice]) -> tuple[NoticeItem, ...]:
    """Return the items of some notices, each once."""
    return tuple(dict.fromkeys(item for notice in notices for item in notice.list_items()))


def write_notice(items: Iterable[NoticeItem], wording: Mapping[str, str] = ITEMS) -> str:
    """Return the English text of these items."""
    sentences: list[str] = []
    for kind, group in groupby(items, lambda item: item.kind):
        sentence = wording[kind]
        if sentence.startswith("{}"):
            labels = [it.label if it.label == it.tool else it.label[:1].upper() + it.label[1:] for it in group]
            sentences += map(sentence.format, labels)
        else:
            sentences.append(sentence.format(", ".join(dict.fromkeys(item.label for item in group))))
    return " ".join(sentences)


def drop_replaced(notices: list[Notice]) -> Iterator[Notice]:
    """Yield the notices of one request, without what a try of which nothing remains says before a later try."""
    for number, notice in enumerate(notices):
        is_tried_again = any(it.thread == notice.thread and it.refusal is None for it in notices[number + 1 :])
        is_replaced = is_tried_again and (notice.report.is_undone if notice.report else notice.done_before)
        if is_tried_again:  # a later try continues a stopped sub-agent, or reports its rollback
            notice = replace(notice, unsettled=[])
        if is_replaced:
            rest = replace(notice, report=None, failed=[], refused=[], all_failed=[], done_before=[])
            yield replace(rest, not_repeated=[], reworded=[])
        else:
            yield notice


def name_step(step: ToldStep) -> str:
    """Return a step's name for the user. In place of a tool's name, a child workflow has its id after a space."""
    return DELEGATED if " " in step.tool_name and not step.call_id else step.tool_name


def _may_match(failed: str, done: str) -> bool:
    """Return whether two labels read the same. That of a failed call has "…" in place of its result's fields."""
    return fnmatchcase(done.casefold(), glob.escape(failed.casefold()).replace("…", "*"))


def _classify_refusal(error: BaseException) -> str:
    if isinstance(error, EarlierTaskOpen) and error.retry_safe:
        return "busy"
    if isinstance(error, AlreadyRunning | Rejected | EarlierTaskOpen):
        return "duplicate"
    return "expired" if isinstance(error, WorkflowTurned) else "not_started"
