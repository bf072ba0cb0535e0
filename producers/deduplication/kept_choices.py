"""The choices on which a job's earlier tries have acted. No I/O.

A choice on which nothing was done may be why its try has failed, as with a model's malformed answer or an offer that is
sold out. The retry makes such a choice again.
"""

from __future__ import annotations

import re
from collections import defaultdict
from collections.abc import Mapping, Sequence
from contextvars import ContextVar
from itertools import chain

from amends.producers.deduplication.job_history import JobCall
from amends.producers.deduplication.known_steps import STARTED, WITHOUT_EFFECT
from amends.schemas.attributes.jobs import CHOICE, CHOSEN, IN_CHOICES, ON_ERROR
from amends.schemas.contract import Effect
from amends.schemas.facts import Decision, LedgerEvent, Resolution, StepEvent, WorkflowEvent, WorkflowStatus
from amends.schemas.keys import is_attempt_of
from amends.schemas.payload.codec import decode_payload
from amends.schemas.rules.data_flow import list_values
from amends.tools.definition.handlers import qualified_name
from amends.tools.http_errors import find_http_status, is_unavailable

_EMPTY = {"", "None", "[]", "{}"}

choosing: ContextVar[str] = ContextVar("amends_choosing", default="")
"""The `IN_CHOICES` of the calls that are made here."""


def find_kept_choices(history: Sequence[LedgerEvent]) -> dict[str, str]:
    """Return, by name, the payload of each choice inside or after which a side effect was not refused.

    Only a call of the same try counts as coming after a choice, because a replaced worker may go on writing. Its
    calls are usually stopped before they are sent, so its choice yields to one on which its successor has acted. A try
    that begins while a call is unanswered gets that call's choices, and may act on them although it is then refused.
    """
    kept: dict[str, str] = {}
    kept_by_replaced: dict[str, str] = {}
    newest_try = ""
    inside: set[str] = set()
    undecided: dict[str, list[WorkflowEvent]] = defaultdict(list)  # by try, the choices that it has made or got
    unanswered: dict[str, list[WorkflowEvent]] = {}  # by attempt, the choices of a call whose refusal is yet to come
    refused = {it.attempt for it in history if isinstance(it, StepEvent) and it.status in WITHOUT_EFFECT}
    for finding in history:  # a client's own retry was refused, and a probe has found its first try
        if isinstance(finding, Resolution) and finding.decision is Decision.PRESENT:
            refused.difference_update(finding.attempts)
    for event in history:
        if isinstance(event, WorkflowEvent) and event.attributes.get(CHOICE) in inside:
            kept.setdefault(event.attributes[CHOICE], event.attributes[CHOSEN])
        elif isinstance(event, WorkflowEvent) and CHOICE in event.attributes:
            undecided[event.instance].append(event)
        elif isinstance(event, WorkflowEvent) and event.status is WorkflowStatus.STARTED:
            newest_try = event.instance
            made = [each for each in undecided[event.instance] if each.instance == event.instance]
            undecided[event.instance] = [*made, *chain.from_iterable(unanswered.values())]
        elif isinstance(event, StepEvent) and event.status in WITHOUT_EFFECT:
            unanswered[event.attempt] = []  # a duplicate of its STARTED may follow
        elif isinstance(event, StepEvent) and _starts_side_effect(event):
            tries = [each for each in undecided if is_attempt_of(event.attempt, each)]
            if event.attempt in refused:
                unanswered.setdefault(event.attempt, [choice for each in tries for choice in undecided[each]])
                continue
            inside.update(event.attributes.get(IN_CHOICES, "").splitlines())
            acted_on = kept if newest_try in tries else kept_by_replaced
            for choice in chain.from_iterable(map(undecided.pop, tries)):
                acted_on.setdefault(choice.attributes[CHOICE], choice.attributes[CHOSEN])
    return kept_by_replaced | kept


def find_refused_choice(calls: Sequence[JobCall], choices: Mapping[str, str]) -> JobCall | None:
    """Return the job's last call, if that was refused and has a value of a kept choice. The job's own id is none."""
    last = next((each for each in reversed(calls) if ON_ERROR not in each.started.attributes), None)
    if last is None or not last.is_refused:
        return None
    chosen = list_values([decode_payload(each.encode()) for each in choices.values()])
    arguments = set(list_values(decode_payload(last.started.input_payload or b"{}"))) - _EMPTY
    values = arguments.intersection(chosen)
    return last if any(not _is_part_of(last.started.workflow_id, value) for value in values) else None


def _is_part_of(workflow_id: str, value: str) -> bool:
    """Return whether an id such as "trip-42" has the whole value, and not only its digit 4."""
    return re.search(rf"(?<![^\W_]){re.escape(value)}(?![^\W_])", workflow_id) is not None


def is_ended_by(error: BaseException, refused: JobCall) -> bool:
    """Return whether a try's error comes from a refusal like this call's, and not from an outage."""
    assert refused.outcome is not None
    causes = [error]
    for each in causes:  # The list grows.
        inner = [each.__cause__, each.__context__, *(each.exceptions if isinstance(each, BaseExceptionGroup) else ())]
        causes += [it for it in inner if it is not None and it not in causes]
    if any(map(is_unavailable, causes)) or refused.outcome.error is None:
        return False
    if refused.started.is_request:
        return any(map(find_http_status, causes))
    return refused.outcome.error.type in {qualified_name(type(each)) for each in causes}


def _starts_side_effect(event: StepEvent) -> bool:
    """A call in an `except` block, such as one that marks the order as delayed, does not act on the choice."""
    is_side_effect = event.status is STARTED and event.side_effect_classification is not Effect.NONE
    return is_side_effect and (ON_ERROR not in event.attributes or IN_CHOICES in event.attributes)
