"""Tracks calls that the agent has undone itself, so that they run again when a model plans them again.

An undo can name the tool with which an agent achieves the same (`agent_tool`), and the tools whose calls it also
reverts (`covers`). This module only affects duplicate detection. The processor decides separately which undos to run
(`processors/aggregate/agent_undo.py`).

If the agent has reverted a call with the `agent_tool`, a rollback undoes neither the original call nor the
cancellation. If the two calls are in different workflows of one tree, such as a parent and its child or sub-agent,
the rollback also skips the undo, but it treats the cancellation like any other call.

- The agent's call must carry all of the undo's `arguments`, under the same parameter names unless there is only one id.
  After a partial match, `verify` or an operator decides.
- amends assumes that the tool does exactly what the undo does. If it can refund part of a charge, include the amount in
  the undo's arguments. Do not name a tool that also deletes other things.
- Between workflows that run in different processes, only a target that is a single id matches in full. A rollback of
  the parent finds the call, unless the cancelling child started before the original call was made or a `halt` stops the
  rollback early. A child that is rolled back alone, for example because its pause expires, does not find it. In these
  cases, the undo is repeated, so have it check whether the effect is still there; `verify` does not run before a
  first attempt. amends logs a warning for each undo that is at this risk.

Covered calls are matched in the same way. A covered call made while the undo is running needs an operator, unless its
own undo is naturally idempotent or has a `verify` handler. A covered call that also depends on a call in between uses
its own undo, if it has one, to preserve the order.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping

from amends.producers.deduplication.known_steps import KnownStep
from amends.producers.model.effects import Admit
from amends.schemas.contract import UndoTerms
from amends.schemas.rules.data_flow import UndoTargetIds, deciding, newly_made, target_of

_NONE: frozenset[str] = frozenset()


class SelfUndoTracker:
    """Finds self-undone calls among the caller's `steps`. Not thread-safe: the caller holds the scope's lock."""

    def __init__(self, steps: Mapping[str, KnownStep]) -> None:
        self._steps = steps
        # argument names, by tool that undoes or is covered by other calls
        self._deciding: dict[str, frozenset[str]] = {}
        self._undone_with: dict[str, dict[str, UndoTerms]] = {}  # agent tool -> the undos that it performs, by tool
        self._covering: dict[str, UndoTerms] = {}  # by tool whose undo covers other tools

    def declared(self, tool_name: str, undo: UndoTerms) -> None:
        """Register a tool's undo that has an `agent_tool` or `covers`."""
        if undo.covers:
            self._covering[tool_name] = undo
        self._undone_with.setdefault(undo.agent_tool, {})[tool_name] = undo
        for tool in (undo.agent_tool, *undo.covers):
            self._deciding[tool] = self._deciding.get(tool, frozenset()) | deciding(undo.arguments)

    def deciding(self, tool_name: str) -> frozenset[str]:
        """Return the arguments that identify which call a call of this tool undoes or is covered by."""
        return self._deciding.get(tool_name, _NONE)

    def needs(self, step: KnownStep) -> bool:
        """Return whether the ids in `step` are needed to decide which calls may run again."""
        return step.tool_name in self._undone_with or step.tool_name in self._covering

    def has_reverted(self, step: KnownStep, call: Admit) -> bool:
        """Return whether the agent has reversed `step` itself.

        Either the agent called the undo's `agent_tool` on the same target, or `step` is such a call and the agent has
        since redone what it undid.
        """
        undoes = self._undone_with.get(step.tool_name, {})
        redone = (_target(s, undoes[s.tool_name]) for s in self._calls_after(step, undoes) if not s.marked(call.status))
        if any(target.is_named_by(step.uses) for target in redone):
            return True
        for meant, undo in self._reverted_with(step, call):
            calls = (c for c in self._calls_after(step, {undo.agent_tool}) if c.present)
            status = (c for c in calls if c.is_irreversible or not c.marked(call.status))
            if any(_target(meant, undo).is_named_by(c.uses) for c in status):
                return True
        return False

    def has_tried_to_revert(self, step: KnownStep, call: Admit) -> bool:
        """Return whether the agent's undo of `step` got no answer. It may land even after a probe has missed it."""
        for meant, undo in self._reverted_with(step, call):
            calls = (each for each in self._steps.values() if each.tool_name == undo.agent_tool)
            unanswered = [each for each in calls if each.absent or each.open() or each.unknown()]
            if self._may_mean([each for each in unanswered if each.sent_at() > step.sent_at()], meant, undo):
                return True
        return False

    def may_have_reverted(self, step: KnownStep, call: Admit) -> bool:
        """Return whether the agent has attempted an undo that may have affected `step`."""
        reverted_with = self._reverted_with(step, call)
        return any(
            self._may_mean(self._calls_after(step, {undo.agent_tool}), meant, undo) for meant, undo in reverted_with
        )

    def _may_mean(self, calls: list[KnownStep], meant: KnownStep, undo: UndoTerms) -> bool:
        if not calls:
            return False
        target = _target(meant, undo)
        others = [_target(other, undo) for other in self._steps.values() if other.tool_name == meant.tool_name]
        vague = (
            c
            for c in calls
            if target.may_be_meant_by(c.uses) and not any(other.is_named_by(c.uses) for other in others)
        )
        return any(target.is_named_by(c.uses) for c in calls) or any(vague)

    def _reverted_with(self, step: KnownStep, call: Admit) -> list[tuple[KnownStep, UndoTerms]]:
        """Return the steps whose undo by the agent would revert `step`: itself and all that cover it, transitively."""
        found = [] if call.contract.undo is None else [(step, call.contract.undo)]
        covering = self._covering
        earlier = [s for s in self._steps.values() if s.present and s.tool_name in covering] if covering else []
        below = [step]
        for other in sorted(earlier, key=KnownStep.sent_at, reverse=True):
            undo = covering[other.tool_name]
            later = (s for s in below if s.tool_name in undo.covers and s.sent_at() > other.sent_at())
            if any(_target(other, undo).is_named_by(s.uses) for s in later):
                below.append(other)
                found.append((other, undo))
        return [(meant, undo) for meant, undo in found if undo.agent_tool]

    def _calls_after(self, step: KnownStep, tools: Collection[str]) -> list[KnownStep]:
        """Return the calls of `tools` that may have taken effect after `step`, if `step` is known to have succeeded."""
        calls = self._steps.values() if tools and step.present else ()
        return [c for c in calls if c.tool_name in tools and c.may_stand() and c.sent_at() > step.sent_at()]


def _target(step: KnownStep, undo: UndoTerms) -> UndoTargetIds:
    return target_of(step.undo_arguments or b"{}", undo.arguments, newly_made(step.makes, step.uses))
