"""Finds the id of a call, and the recorded step that it may repeat. `repeated_steps` then says what the call gets.

A call is identified by the caller's `call_id`, a model's `tool_call_id`, or else by a count (`call_counts`). A call
without an id is not counted if it retries one whose caller got no result (`retries`), or one whose transaction was
rolled back. After a resume, it is also matched to a call for the same resources that had another secret.

A model that plans again gives the same call a new id, so its calls are also matched by tool and arguments, to a step
that may be in effect and that the agent has not undone itself. So is a step that requested approval and was never sent.
For frameworks that reuse ids, see `ToolCallIds`.

No call matches a step that a rollback has marked, and the call of a repeatable tool matches only a job's kept step.
"""

from __future__ import annotations

from collections.abc import Iterator

from amends.producers.deduplication.call_counts import CallCounts
from amends.producers.deduplication.earlier_inputs import EarlierInputs
from amends.producers.deduplication.equivalence import are_equivalent
from amends.producers.deduplication.known_steps import KnownStep, KnownSteps
from amends.producers.deduplication.open_writes import OpenWrites
from amends.producers.deduplication.own_keys import OwnKeys
from amends.producers.deduplication.retries import Retries, can_be_retry, find_retried_step
from amends.producers.deduplication.self_undone import SelfUndoTracker
from amends.producers.deduplication.tool_call_ids import ToolCallIds
from amends.producers.model.effects import Admit
from amends.schemas.contract import ALLOW, Idempotency
from amends.schemas.rules.repeats import can_send_again
from amends.tools.arguments.secrets import has_secret

_MAY_BE_RENEWED = (
    "the same call was made before the resume with another secret, and it is unknown whether this one repeats it. "
    "Give the two calls one call_id if it does, and otherwise one each"
)


class CallMatcher:
    """Matches the calls of one scope. Not thread-safe: the caller holds the scope's lock.

    Attributes:
        kept_ids: The steps that a job's earlier tries have left in effect, or None if the scope continues no job.
    """

    def __init__(
        self,
        steps: KnownSteps,
        counts: CallCounts,
        retries: Retries,
        self_undos: SelfUndoTracker,
        earlier: EarlierInputs,
        open_writes: OpenWrites,
    ) -> None:
        self.own_keys = OwnKeys()
        self.kept_ids: frozenset[str] | None = None
        self._steps = steps
        self._counts = counts
        self._retries = retries
        self._self_undos = self_undos
        self._earlier = earlier
        self._open_writes = open_writes
        self._tool_call_ids = ToolCallIds()

    def name_new(self, call: Admit) -> str:
        """Return the id of a call that no earlier one concerns."""
        if call.call_id is None or call.tool_call_id is None:
            self._tool_call_ids.record(call)
        named = call.tool_call_id if call.call_id is None else call.call_id
        return self._counts.take_id(call.canonical) if named is None else named

    def match(self, call: Admit, resent: KnownStep | None, wall_ms: int) -> tuple[str, KnownStep | None]:
        """Return a call's id, and the existing step that it matches, if any. A retry names its step in `resent`."""
        asked = self._find_unsent_request(call) if call.approval else None
        if (same_key := self.own_keys.find(call)) is not None:
            identity = same_key
            step = self._steps.find(same_key, call.status)
            if self.own_keys.take_inherited(call) and can_be_retry(call):
                self._counts.take_id(call.canonical)
        elif call.call_id is not None:
            identity = call.call_id
            step = self._steps.find(call.call_id, call.status)
        elif call.tool_call_id is not None:
            identity, step = self._match_model_call(call, call.tool_call_id, asked)
        elif resent is not None:
            identity = resent.call_id
            step = self._steps.get(resent.step_id)
        elif asked is not None and asked.here:  # this scope has already counted it
            identity = asked.call_id
            step = asked
        elif (step := self._find_rolled_back(call)) is not None:
            identity = step.call_id
        else:
            identity, step = self._match_by_count(call, wall_ms)
        if step is not None:
            self._open_writes.note_repeat(step.step_id)
            if step.may_stand():
                self._counts.doubt_early_matches(step)
            if call.repeatable and not step.unsent() and step.step_id not in (self.kept_ids or ()):
                step = None
        if call.tool_call_id is None:
            self._tool_call_ids.record(call)
        return identity, step

    def _match_by_count(self, call: Admit, wall_ms: int) -> tuple[str, KnownStep | None]:
        identity = self._counts.take_id(call.canonical)
        step = self._steps.find(identity, call.status)
        is_met_before = call.call_digest in self._steps.inherited and not call.repeatable
        has_failed_before = is_met_before and not (step and step.may_stand())
        if has_failed_before and (later := self._counts.find_later_try(call)):
            return later.call_id, later
        if step is None and (renewed := self._find_with_other_secret(call, wall_ms)):
            return renewed.call_id, renewed
        return identity, step

    def _match_model_call(
        self, call: Admit, tool_call_id: str, asked: KnownStep | None
    ) -> tuple[str, KnownStep | None]:
        """Match a model's call by its id if that names an equal call, and otherwise by tool and arguments."""
        plans_before = self._tool_call_ids.plans_before(call)
        identity, step = self._identify_in_plan(call, tool_call_id, plans_before)
        if step is not None and self._tool_call_ids.is_replanned(call) and self._may_be_gone(step, call):
            plans_before += 1
            identity, step = self._identify_in_plan(call, tool_call_id, plans_before)
        self._tool_call_ids.record(call, plans_before)
        if step is None and not call.repeatable and call.call_digest in self._steps.digests:
            if call.contract.duplicates != ALLOW:
                step = self._equal(call)
            elif step := find_retried_step(call, self._steps.values()):
                step.call_id = identity  # the ledger then has both ids, so a resumed agent repeats neither
            if step is not None:
                step.kept = True
        return identity, step or asked

    def _may_be_gone(self, step: KnownStep, call: Admit) -> bool:
        if not step.present or call.contract.duplicates == ALLOW:
            return step.present
        return self._self_undos.has_reverted(step, call) or self._self_undos.may_have_reverted(step, call)

    def _identify_in_plan(self, call: Admit, tool_call_id: str, plans_before: int) -> tuple[str, KnownStep | None]:
        step = self._steps.find(tool_call_id, call.status)
        if not plans_before and (step is None or step.call_digest == call.call_digest):
            return tool_call_id, step
        identity = f"{tool_call_id}/{call.call_digest}" + (f"/{plans_before}" if plans_before else "")
        return identity, self._steps.find(identity, call.status)

    def _equal(self, call: Admit) -> KnownStep | None:
        """Return the newest equal call whose effect remains, or failing that, the oldest that may have an effect.

        Of two calls started in parallel, one may have succeeded while the other is unknown. Retrying the unknown one
        could cause a second effect, so the successful one is preferred. Of two processes that start equal calls, only
        the first sends its own.
        """
        maybe: KnownStep | None = None
        for step in reversed(self._steps.values()):
            if not asks_the_same(step, call) or step.marked(call.status):
                continue
            if not step.kept and not self._retries.needs(step):
                continue
            if not step.may_stand() or self._self_undos.has_reverted(step, call):
                continue
            if step.present:
                return step
            maybe = step
        return maybe

    def _find_unsent_request(self, call: Admit) -> KnownStep | None:
        """Return an equal call that requested approval in this epoch and has not been sent."""
        for step in self._steps.values() if call.call_digest in self._steps.digests else ():
            if step.call_digest == call.call_digest and step.unsent() and step.epoch == call.status.epoch:
                return step
        return None

    def _find_rolled_back(self, call: Admit) -> KnownStep | None:
        """Return the step that a call makes again because its transaction was rolled back, as after a deadlock."""
        if call.repeatable or call.contract.call.idempotency is not Idempotency.KEY or call.contract.captures:
            return None
        for step in filter(None, map(self._steps.get, self._open_writes.rolled_back)):
            is_equal = step.call_digest == call.call_digest and call.unrecorded.is_like(step.unrecorded)
            if is_equal and not step.open() and not step.marked(call.status):
                return step
        return None

    def _find_with_other_secret(self, call: Admit, wall_ms: int) -> KnownStep | None:
        """Return the step that a call repeats with a new token. Without a resource, the secret may name the item.

        A workflow that continues from a checkpoint may instead be redeeming a second voucher, so its call is refused.
        If the secret is named like a credential, the call is sent under the first key instead. The service then
        answers a renewed token with the first result, and refuses a second card.
        """
        if not (call.touches and has_secret(call.arguments)):
            return None
        step = next(self.list_similar(call, only_secrets_differ=True), None)
        may_continue = self.kept_ids is None and not self._earlier.met
        if step is not None and may_continue:
            is_credential = self._earlier.has_only_new_credentials(call, step.step_id)
            self._earlier.renewed.add(step.step_id)
            if not (is_credential and can_send_again(call.contract, wall_ms - step.first_wall_ms)):
                self._steps.ambiguous[step.step_id] = _MAY_BE_RENEWED
        return step

    def list_similar(self, call: Admit, *, only_secrets_differ: bool = False) -> Iterator[KnownStep]:
        """Yield the steps of other scopes that are in effect, and that a new call by code may stand for."""
        if not can_be_retry(call) or call.own_key is not None or self._counts.prefix:
            return
        for id in self._earlier.list_similar(call, only_secrets_differ=only_secrets_differ):
            step = self._steps[id]
            if step.may_stand() and not step.marked(call.status) and not self._self_undos.has_reverted(step, call):
                yield step


def asks_the_same(step: KnownStep, call: Admit) -> bool:
    """Return whether a model's call has the tool, the arguments and the objects of a step."""
    if step.call_digest != call.call_digest:
        return False
    return step.unrecorded.opaque in ((), call.unrecorded.opaque) or retries_with_new_objects(call, step)


def retries_with_new_objects(call: Admit, step: KnownStep) -> bool:
    """Return whether a model's call repeats one with an unknown outcome, with objects that stand for that call's."""
    is_models_repeat = call.tool_call_id is not None and step.call_digest == call.call_digest
    if not is_models_repeat or step.present or not step.unknown():
        return False
    return are_equivalent(step.unrecorded, call.unrecorded)
