"""The notice: what a person must know beside the model's answer. No I/O.

It names tools, and never quotes their arguments or errors, so an application can show it to its user as it is.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from dataclasses import dataclass, field, replace

from amends.integrations.agents.ending import CallRecord
from amends.integrations.agents.errors import EarlierTaskOpen
from amends.producers import Story
from amends.schemas.commands import ToldStep
from amends.tools.errors import AlreadyRunning, Rejected, WorkflowTurned


@dataclass(slots=True)
class Notice:
    """What a run has to tell. `Run` explains the fields that it exposes."""

    failed: list[CallRecord] = field(default_factory=list)
    undone_alone: set[str] = field(default_factory=set)  # the steps of failed calls of which nothing remains
    succeeded: set[str] = field(default_factory=set)  # tools
    replaced: list[str] = field(default_factory=list)  # tools that failed, and then succeeded in another call
    not_repeated: list[str] = field(default_factory=list)
    undone_before: dict[str, Story] = field(default_factory=dict)  # by workflow id
    discarded_pause: str | None = None
    has_withdrawn_request: bool = False  # that pause had a call that needed an operator's approval
    refusal: BaseException | None = None  # why the run was not started
    report: Story | None = None  # of the run's own rollback
    done_before: str = ""  # the tools that had succeeded in the stopped task that the run resumes
    standing: list[str] = field(default_factory=list)  # tools whose calls only another branch shows
    refused_later: list[str] = field(default_factory=list)  # tools whose calls in earlier turns were never carried out
    thread: str | None = None
    may_be_undone: bool = False  # the run's success or pause is not in the ledger
    is_unjudged: bool = False  # the run has started, and has neither its answer nor its end

    def note_successes(self, tools: set[str]) -> None:
        """Note tools that have succeeded. That may make up for their failures in earlier sub-agents."""
        self.succeeded |= tools
        recovered = [call for call in self.failed if call.tool in tools and call.took_effect is False]
        self.replaced += [call.tool for call in recovered]
        self.failed = [call for call in self.failed if call not in recovered]

    def include(self, inner: Notice) -> None:
        """Add what a sub-agent has to tell."""
        self.note_successes(inner.succeeded)
        self.failed += inner.failed
        self.undone_alone |= inner.undone_alone
        self.replaced += inner.replaced
        self.not_repeated += inner.not_repeated
        self.may_be_undone |= inner.may_be_undone

    def list_sentences(self) -> list[str]:
        """Return the sentences, some of which may be empty or repeated."""
        sentences = [_describe_undos(report, "an earlier request") for report in self.undone_before.values()]
        sentences += [f"{tool} was accepted earlier, but was not done." for tool in self.refused_later]
        if self.standing:
            tools = ", ".join(dict.fromkeys(self.standing))
            sentences.append(f"These steps of another version of this conversation are still in effect: {tools}.")
        if self.has_withdrawn_request:
            sentences.append("The step that was waiting for approval was not done. Please ask again if you want it.")
        if self.refusal is not None:
            return [*sentences, _describe_refusal(self.refusal)]
        if self.report is not None:
            return [*sentences, "This request did not finish.", _describe_undos(self.report, "it")]
        if self.done_before:
            sentences.append(f"This request was interrupted. These steps were done by then: {self.done_before}.")
        for call in self.failed:
            is_gone = call.took_effect is False or call._step_id in self.undone_alone
            outcome = "was not done" if is_gone else "did not finish, and is being checked"
            sentences.append(f"{call.tool} {outcome}.")
        sentences += [f"One try of {tool} failed, and a different one succeeded." for tool in self.replaced]
        sentences += [f"{tool} was asked for again, and was not repeated." for tool in self.not_repeated]
        if self.may_be_undone:
            sentences.append(
                "This request could not be confirmed, so it may be undone. If so, the next reply will say it."
            )
        return sentences


def join_notices(notices: Iterable[Notice]) -> str:
    """Return the text of some notices, with each sentence once."""
    sentences = (sentence for notice in notices for sentence in notice.list_sentences() if sentence)
    return " ".join(dict.fromkeys(sentences))


def drop_replaced(notices: list[Notice]) -> Iterator[Notice]:
    """Yield the notices of one request, without what a try of which nothing remains says before a later try."""
    for number, notice in enumerate(notices):
        is_tried_again = any(it.thread == notice.thread and it.refusal is None for it in notices[number + 1 :])
        is_replaced = is_tried_again and notice.report is not None and notice.report.is_undone
        if is_replaced:
            yield replace(notice, report=None, failed=[], replaced=[], not_repeated=[], done_before="")
        else:
            yield notice


def name_step(step: ToldStep) -> str:
    """Return a step's name for the user. In place of a tool's name, a child workflow has its id after a space."""
    return "delegated work" if " " in step.tool_name and not step.call_id else step.tool_name


def _describe_undos(report: Story, request: str) -> str:
    if not report.complete:
        return f"What was done for {request} is being undone, and some of it may remain."
    undone = ", ".join(dict.fromkeys(name_step(step) for step in reversed(report.undone)))
    left = ", ".join(dict.fromkeys(name_step(step) for step in reversed(report.open)))
    sentences = [f"These steps of {request} were undone: {undone}."] if undone else []
    if left:
        sentences.append(f"These steps of {request} may remain, and are being checked: {left}.")
    return " ".join(sentences)


def _describe_refusal(error: BaseException) -> str:
    if isinstance(error, EarlierTaskOpen) and error.retry_safe:
        return "An earlier request is still in progress. Please send this one again in a moment."
    if isinstance(error, AlreadyRunning | Rejected | EarlierTaskOpen):
        return "This request has arrived before or is out of date, so nothing more was done for it."
    if isinstance(error, WorkflowTurned):
        return "This request belongs to an earlier one that has failed or expired. Please ask again."
    return "This request could not be started, so nothing was done for it."
