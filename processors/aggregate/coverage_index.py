"""Index steps by the ids they name, to find which undo or agent call may also revert them."""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from typing import Final

from amends.processors.model.state.step import Step
from amends.schemas.contract import Effect, UndoTerms
from amends.schemas.rules.data_flow import UNKNOWN_ID, UndoTargetIds, newly_made, target_of

_Names = dict[tuple[str, str], set[int]]
_KEY = "key "


_ANY = frozenset({""})
"""A name that every call matches."""


class _Named:
    """Steps indexed by the names that a call of some tool must all use in order to refer to them.

    Each step is filed under its rarest name, because all steps may share a name such as an account id.
    """

    def __init__(self) -> None:
        self.names: dict[int, frozenset[str]] = {}
        self._steps: _Names = {}

    def note(self, tools: Iterable[str], step: Step, names: frozenset[str]) -> None:
        if not names:
            self.names.pop(step.number, None)
        elif self.names.get(step.number) != names:
            self.names[step.number] = names
            for tool in tools:
                _, rarest = min((len(self._steps.get((tool, name), ())), name) for name in names)
                _enter(self._steps, tool, [rarest], step)

    def named_by(self, call: Step, *, surely: bool = False) -> set[int]:
        named = set(_taken(call, surely=surely)) if self.names else set[str]()
        return {
            n for n in _look_up_steps(self._steps, call.tool_name, named) if n in self.names and self.names[n] <= named
        }


class CoverageIndex:
    """Finds the steps that a covering undo or an agent's own undo may revert, by tool and by the ids they name.

    Only steps that declare `covers` or `agent_tool`, and calls of the tools that these name, are indexed.
    """

    def __init__(self) -> None:
        self.is_used = False
        """Whether any step declares `covers` or `agent_tool`."""
        self.has_coverers = False
        self._aimed = _Named()  # covering steps, by their undo's target
        self._coverers: _Names = {}  # covering steps, by anything that they produced or touch
        self._unseen: dict[str, set[int]] = {}  # covering steps whose output has not been seen, by the tool they cover
        self._undone_with = _Named()  # steps marked for compensation that an agent can undo
        self._kept = _Named()  # covering steps that an agent can undo and that are not marked
        self._targets: dict[int, UndoTargetIds] = {}  # the undo targets of the steps in the last two indexes
        self._hinted: _Names = {}  # the same steps, by each hint of their target
        self._sure: set[int] = set()  # calls known to name some target in full
        self._users: _Names = {}  # calls of covered tools and of agents' undo tools
        self._used_tools: set[str] = set()
        self._noted: dict[int, tuple[object, ...]] = {}  # the inputs from which each step's target was computed

    def note(self, step: Step, terms: UndoTerms, steps: Iterable[Step], *, marked: bool) -> bool:
        """Index one of `steps`, and return whether `bases_of` may have changed for a later step.

        A covering step is indexed even if it is not marked for compensation, because its agent may have undone it.
        """
        if step.flow is None:
            return False
        self.is_used = True
        self.has_coverers |= bool(terms.covers)
        for tool in terms.covers:
            _enter(self._coverers, tool, _given(step), step)
            unseen = self._unseen.setdefault(tool, set())
            (unseen.add if step.flow.makes is None else unseen.discard)(step.number)
        tools = {*terms.covers, terms.agent_tool}
        if not tools <= self._used_tools:
            self._used_tools |= tools
            for other in steps:
                self.note_use(other)
        if step.undo_arguments is None or self._noted.get(step.number) == (step.undo_arguments, step.flow, marked):
            return False
        self._noted[step.number] = (step.undo_arguments, step.flow, marked)
        self._sure.clear()
        made = newly_made(step.flow.makes or (), step.flow.uses)
        self._note_target(step, terms, target_of(step.undo_arguments, terms.arguments, made), marked=marked)
        about = (self.calls_about(step, terms.agent_tool, vaguely=vaguely) for vaguely in (False, True))
        return bool(self.covered_by(step, terms.covers)) or any(about)

    def _note_target(self, step: Step, terms: UndoTerms, target: UndoTargetIds, *, marked: bool) -> None:
        if terms.covers:
            self._aimed.note(terms.covers, step, target.names)
        if terms.agent_tool:
            (self._undone_with if marked else self._kept).note([terms.agent_tool], step, target.names)
            self._targets[step.number] = target
            _enter(self._hinted, terms.agent_tool, target.hints or _ANY, step)

    def note_use(self, step: Step) -> None:
        """Index a step that may be covered, or with which the agent may have undone another step."""
        if step.tool_name in self._used_tools:
            _enter(self._users, step.tool_name, (*_ANY, *_taken(step, surely=False)), step)

    def target_of(self, step: Step) -> UndoTargetIds:
        """Return the undo target of a step that an agent can undo."""
        return self._targets[step.number]

    def calls_about(self, step: Step, tool: str, *, vaguely: bool = False) -> set[int]:
        """Return the calls of `tool` that name a step's whole undo target or, with `vaguely`, only hint at it."""
        target = self._targets.get(step.number)
        if target is None:
            return set()
        if vaguely:
            return set[int]().union(*(self._users.get((tool, name), ()) for name in target.hints or _ANY)) - self._sure
        return self._users_of(tool, target.names)

    def covered_by(self, step: Step, tools: Iterable[str]) -> set[int]:
        """Return the calls of these tools that the undo of a step may cover."""
        aim = self._aimed.names.get(step.number, ())
        return {
            n for tool in tools for n in _look_up_steps(self._users, tool, _given(step)) | self._users_of(tool, aim)
        }

    def _users_of(self, tool: str, names: Iterable[str]) -> set[int]:
        each = [self._users.get((tool, name), set()) for name in names]
        return min(each, key=len).intersection(*each) if each else set()

    def coverers_of(self, step: Step, *, surely: bool = True) -> set[int]:
        """Return the steps whose undo may cover this one. Irreversible steps are never covered.

        Args:
            surely: Require a match whichever send took effect. If the covering undo has a target, also require a match
                on that target, not merely on something else that its step produced or touches.
        """
        if not self.has_coverers or step.effect is Effect.IRREVERSIBLE:
            return set()
        found = self._aimed.named_by(step, surely=surely)
        for name in _taken(step, surely=surely):
            giving = self._coverers.get((step.tool_name, name), ())
            found.update(n for n in giving if not surely or n not in self._aimed.names)
        return found

    def unseen_coverers_of(self, step: Step) -> set[int]:
        """Return the steps whose undo may turn out to cover this one once their output is known."""
        return self._unseen.get(step.tool_name, set())

    def undone_by(self, call: Step) -> set[int]:
        """Return the steps marked for compensation that this call of the agent may have undone."""
        return self._undone_with.named_by(call)

    def each_send_names(self, call: Step, step: Step) -> bool:
        """Whether every send of the agent's undo that may have taken effect names the step's target."""
        return self._targets[step.number].is_named_by(_taken(call, surely=True))

    def kept_undone_by(self, call: Step) -> set[int]:
        """Return the covering steps, not marked for compensation, that this call may have undone."""
        return self._kept.named_by(call)

    def may_mean(self, call: Step, number: int) -> bool:
        """Whether the agent's undo names no target in full and might refer to the step `number`."""
        if self.undone_by(call) or self.kept_undone_by(call):
            self._sure.add(call.number)
            return False
        return call.flow is not None and self._targets[number].may_be_meant_by(call.flow.uses)

    def meant_by(self, call: Step) -> set[int]:
        """Return the steps whose target the agent's undo names in full or, if there are none, those it might mean."""
        if sure := self.undone_by(call) | self.kept_undone_by(call):
            return sure
        hinted = _look_up_steps(self._hinted, call.tool_name, (*_ANY, *_taken(call, surely=False)))
        return {number for number in hinted if self.may_mean(call, number)}

    def bases_of(self, call: Step) -> set[int]:
        """Return the steps that a call may undo or be covered by. It depends on them even if no id shows that."""
        return self.meant_by(call) | self._aimed.named_by(call)


NO_COVERAGE: Final = CoverageIndex()
"""The shared, always empty index of workflows that have not needed one."""


def _enter(names: _Names, tool: str, named: Iterable[str], step: Step) -> None:
    for name in named:
        names.setdefault((tool, name), set()).add(step.number)


def _look_up_steps(names: _Names, tool: str, wanted: Iterable[str]) -> set[int]:
    return {number for name in wanted for number in names.get((tool, name), ())}


def _given(step: Step) -> Iterator[str]:
    """Yield the resources that a step touches and the ids that it produced."""
    if step.flow is not None:
        yield from (_KEY + name for name in step.flow.touches if name != UNKNOWN_ID)
        yield from newly_made(step.flow.makes or (), step.flow.uses)


def _taken(step: Step, *, surely: bool) -> Iterator[str]:
    """Yield the resources and ids that any send of a step named or, with `surely`, that every send named."""
    if step.flow is not None:
        left_out = (UNKNOWN_ID, *step.flow.varied) if surely else (UNKNOWN_ID,)
        yield from (_KEY + name for name in step.flow.touches if name not in left_out)
        yield from (name for name in step.flow.uses if name not in left_out)
