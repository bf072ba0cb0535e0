"""Announces an undo, and collects what its dry checks find. No I/O.

The checks of bulk work can outlast a request. They go on without it, and the next request leaves out those that have
just passed, unless one has found an obstacle. If a service's error has refused the request, time was not short, so a
database's joint check is repeated too.

A rate limit may allow fewer reads than a request needs, as Slack's one a minute does. So the next request leaves out
that service's checks that have just passed, or it would spend its reads on the same ones every time. Any other request
has everything checked again, because a colleague may have edited between two clicks.
"""

from __future__ import annotations

from collections.abc import Iterable

from amends.producers.model.effects import ReadClock, ReadHistory
from amends.producers.model.error_messages import ROLLBACK_PHASES
from amends.producers.model.ledger import HistoryGone
from amends.producers.undoing.calls import Finding
from amends.producers.undoing.dry_checks import choose_checks
from amends.producers.undoing.exchange import Exchange
from amends.producers.undoing.turns import Flow
from amends.producers.undoing.work import RefusedError, Work
from amends.schemas.attributes.undo_requests import CHECKS, CHECKS_JSON, CULPRIT, FINDING, INTENT_OFFSET
from amends.schemas.attributes.undos import RETRY_AFTER
from amends.schemas.commands import StatusRecord
from amends.schemas.facts import LedgerEvent, Resolution
from amends.schemas.rules.undo_requests import (
    CHANGED,
    CLEAR,
    FINAL,
    INTEND,
    RELIED_ON,
    UNCHECKED,
    DryCheck,
    Intent,
    read_offer,
)

BULK_CALLS = 50
"""A request that checks more calls than this is bulk work."""
PASSED_FOR_MS = 5 * 60_000
"""How long a passed check can count, from the request that asked for it."""


class Checking:
    """The dry checks of one request.

    Attributes:
        intents: The offset of its latest intent for each workflow.
        has_lost_checks: Another request's intent has replaced one of those, and does not ask all that it asked.
    """

    def __init__(self, work: Work, exchange: Exchange) -> None:
        self.intents: dict[str, int] = {}
        self.has_lost_checks = False
        self._work = work
        self._exchange = exchange

    def run(self, roots: dict[str, StatusRecord]) -> Flow[dict[str, Finding]]:
        """Write the intents, and return the findings by step."""
        work = self._work
        checks = choose_checks(work.calls, work.kept, has_open_job=work.has_open_job)
        tasks = roots | {it.task.workflow_id: it.task for it in work.calls if it.task.workflow_id in checks}
        is_bulk = sum(1 + len(it.later_tags) for each in checks.values() for it in each.values()) > BULK_CALLS
        intents = filter(None, map(_find_intent, tasks.values()))
        earlier = {finding for intent in intents for finding in intent.findings.values()}
        limited = yield from self._list_limited_steps(tasks.values())
        asked: dict[str, dict[str, str]] = {}
        self.has_lost_checks = False
        for id, task in tasks.items():
            encoded = {step: it.encode() for step, it in checks.get(id, {}).items()}
            if is_bulk and earlier.isdisjoint((CHANGED, FINAL)):
                passed = yield from _read_passed(task)
                if UNCHECKED in earlier:
                    passed = {step: it for step, it in passed.items() if not DryCheck.decode(it or "").later_tags}
                encoded = {step: check for step, check in encoded.items() if passed.get(step) != check}
            if limited:
                passed = yield from _read_passed(task)
                encoded = {step: it for step, it in encoded.items() if step not in limited or passed.get(step) != it}
            asked[id] = encoded
            self.intents[id] = yield from self._exchange.write(task, INTEND, {CHECKS: CHECKS_JSON.encode(encoded)})
        findings: dict[str, Finding] = {}
        for id, task in tasks.items():
            status = yield from self._exchange.await_status(task, self.intents[id], _is_checked)
            intent = _find_intent(status)
            if status.phase not in ROLLBACK_PHASES and (intent is None or intent.offset < self.intents[id]):
                raise RefusedError("busy")
            if intent is not None:
                findings |= yield from self._read_findings(status, intent, checks.get(id, {}))
                if intent.offset > self.intents[id]:
                    asked_instead = yield from _read_checks(status, intent)
                    self.has_lost_checks |= not asked[id].items() <= asked_instead.items()
        return findings

    def _list_limited_steps(self, tasks: Iterable[StatusRecord]) -> Flow[set[str]]:
        """Return the steps of each service that has told a check of the previous request to wait."""
        told: set[str | None] = set()
        for task in tasks:
            if intent := _find_intent(task):
                answers = yield from _read_answers(task, intent)
                told |= {step for step, answer in answers.items() if RETRY_AFTER in answer.attributes}
        services = {it.started.step_id: it.started.tool_name.partition(".")[0] for it in self._work.calls}
        limited = set(map(services.get, filter(None, told)))
        return {step for step, service in services.items() if service in limited}

    def _read_findings(
        self, status: StatusRecord, intent: Intent, checks: dict[str, DryCheck]
    ) -> Flow[dict[str, Finding]]:
        """The status record has only each finding's name. Its cause is in the compensator's answer."""
        findings = dict.fromkeys(intent.checks, Finding(UNCHECKED, "its dry check got no answer in time"))
        answers = yield from _read_answers(status, intent)
        for step_id, refusal in intent.findings.items():
            if refusal == UNCHECKED and self._work.has_open_job:
                continue  # an outage must not let the job go on, perhaps past a point of no return
            answer = answers.get(step_id)
            cause = answer.evidence if answer else ""
            if answer and CULPRIT in answer.attributes:
                culprit = self._find_transaction(answer.attributes[CULPRIT]) or step_id
                findings[culprit] = Finding("later" if cause.startswith(RELIED_ON) else refusal, cause)
            else:
                is_of_several = bool(checks.get(step_id, DryCheck()).later_tags)
                findings[step_id] = Finding(refusal, cause, is_vague=is_of_several and refusal != UNCHECKED)
        return findings

    def _find_transaction(self, tag: str) -> str | None:
        starts = (each.started for each in self._work.calls)
        return next((each.step_id for each in starts if tag.encode() in (each.input_payload or b"")), None)


def _read_checks(status: StatusRecord, intent: Intent) -> Flow[dict[str, str]]:
    """Return all the checks that an intent has asked for. The status record has only the unanswered ones."""
    for offset, event in (yield from _read_since(status, intent.offset)):
        if offset == intent.offset:
            return CHECKS_JSON.decode(event.attributes[CHECKS])
    return {}


def _read_answers(status: StatusRecord, intent: Intent) -> Flow[dict[str | None, Resolution]]:
    """Return the first answer about each step, which is the one that the processor has applied."""
    if not intent.findings:
        return {}
    history = yield from _read_since(status, intent.offset)
    answers = [event for _, event in history if isinstance(event, Resolution)]
    return {it.step_id: it for it in reversed(answers) if it.attributes.get(INTENT_OFFSET) == str(intent.offset)}


def _read_passed(status: StatusRecord) -> Flow[dict[str | None, str | None]]:
    """Return the encoded checks that have recently passed, by step."""
    intent = _find_intent(status)
    since_ms = (yield ReadClock()).wall_ms - PASSED_FOR_MS
    if intent is None or intent.at_ms < since_ms:
        return {}
    asked = {}
    passed: dict[str | None, str | None] = {}
    for offset, event in (yield from _read_since(status, intent.first_offset)):
        if CHECKS in event.attributes and event.timestamp_ms >= since_ms:
            checks = CHECKS_JSON.decode(event.attributes[CHECKS])
            asked = {str(offset): checks}
            passed |= dict.fromkeys(checks)  # only the answer to the latest question counts
        elif isinstance(event, Resolution) and (questions := asked.get(event.attributes.get(INTENT_OFFSET, ""))):
            is_clear = event.attributes.get(FINDING) == CLEAR
            passed[event.step_id] = questions.get(event.step_id or "") if is_clear else None
    return passed


def _read_since(status: StatusRecord, offset: int) -> Flow[list[tuple[int, LedgerEvent]]]:
    try:
        return list((yield ReadHistory(offset, status.folded_to, status.workflow_id)))
    except HistoryGone:
        return []


def _is_checked(status: StatusRecord) -> bool:
    intent = _find_intent(status)
    return intent is None or not intent.checks


def _find_intent(status: StatusRecord) -> Intent | None:
    offer = read_offer(status)
    return offer.intent if offer else None
