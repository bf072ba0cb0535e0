"""Undo, probe and verify a call that overwrites some fields of an object.

The before-image is the object as the agent read it before the call, with the caller's credentials, and the after-image
is the call's response. Only the fields in which they differ are restored, so a call that changed nothing has nothing to
undo. If another writer has changed one of them since, the undo restores nothing and opens a `changed_since` incident.
An operator can force the undo, which then overwrites the newer values of those fields. A parameter that cannot be
restored, such as a Stripe `coupon`, also opens an incident, after the other fields are restored.

A field that is back at its previous value needs no restoring. If an earlier call of the workflow wrote that value,
though, its undo would take the value for its own. So an operator decides then too, by marking the step as undone or
undoing it anyway. amends cannot see such a write after a lost response to the undo or, except for Stripe's customers
and subscriptions, to the call. Nor does it stop the cancellation of a payment intent that the workflow created.

At GitHub and Slack, after a lost update, values that equal the call's count as its own, unless GitHub's history shows
that another account set them.
"""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import Collection
from dataclasses import replace
from typing import Any

from amends.integrations.catalog.service import (
    REVERTED,
    ChangedSince,
    Json,
    NeedsOperatorError,
    recorded_output,
    without_secrets,
)
from amends.schemas.payload.codec import contains_not_kept
from amends.tools.answers import Absent, Present, StillThere, Undone, Unknown
from amends.tools.contracts.ready_made import HIDDEN_TEXT
from amends.tools.runner import current_step
from amends.tools.step import Step


class Edit(ABC):
    """The handlers of one kind of update. A subclass says how to read, compare and write the object."""

    blank: Any = None
    """The value of a field that the object does not have."""

    @abstractmethod
    def read(self, step: Step) -> Json:
        """Return the object as it is now."""

    @abstractmethod
    def fields(self, step: Step, found: Json) -> Json:
        """Return the fields of an object that the call may have changed, in a form that can be compared."""

    @abstractmethod
    def is_applied(self, step: Step, fields: Json) -> bool:
        """Return whether these fields are what the call asked for."""

    @abstractmethod
    def write(self, step: Step, previous: Json, current: Json) -> None:
        """Write the `previous` values of some fields. `current` has the present values of all."""

    def lasting(self, step: Step) -> list[str]:
        """Return the parts of the call that cannot be restored."""
        return []

    def matters(self, field: str, found: Json) -> bool:
        """Return whether a field still has a meaning in the object's present state."""
        return True

    def is_own_revert(self, step: Step, field: str, found: Json) -> bool:
        """Return whether a field is back at its previous value for a reason other than someone's write to it."""
        return False

    def find_use(self, step: Step, previous: Json) -> str | None:
        """Return which work of others would be harmed by writing these previous values, or None."""
        return None

    def find_other_author(self, step: Step, names: Collection[str]) -> str | None:
        """Return the evidence that another account gave one of these fields its present value, or None."""
        return None

    def after_image(self, step: Step) -> Json:
        """Return the object as the call left it."""
        return recorded_output(step)

    def undo(self, step: Step) -> None:
        """Restore the fields that the call changed."""
        previous, current, changed_since = self._compare(step)
        if current_step().follows_own_write and (reverted := self._find_reverted(step, current)):
            if not previous:
                raise ChangedSince(f"{', '.join(reverted)}: {REVERTED}")
            changed_since = sorted([*changed_since, *reverted])
        if previous and not current_step().forced:
            if changed_since:
                remaining = ", ".join(name for name in previous if name not in changed_since)
                still_there = f". The call's value is still in {remaining}" if remaining else ""
                raise ChangedSince(
                    f"{', '.join(changed_since)} changed since the call. Nothing was restored, so that the newer value "
                    f"is kept{still_there}"
                )
            if reason := self.find_other_author(step, previous) or self.find_use(step, previous):
                raise ChangedSince(f"{reason}. Nothing was restored")
        lasting = self.lasting(step)
        if previous:
            self.write(step, previous, current)
        if lasting:
            raise NeedsOperatorError(f"amends cannot restore {', '.join(lasting)}; any other fields were restored")

    def verify(self, step: Step) -> Undone | StillThere:
        """Check whether each field that the call changed has its previous value."""
        left = [*self._compare(step)[0], *(() if current_step().reported_done else self.lasting(step))]
        return StillThere(f"not restored: {', '.join(left)}") if left else Undone("the previous values are in place")

    def probe(self, step: Step) -> Present | Absent | Unknown:
        """Check whether the object has what the call asked for, or is still as it was."""
        found = self.read(step)
        current = self.fields(step, found)
        if self.is_applied(step, current):
            answer = self.present(step, without_secrets(found))
            reason = self.find_other_author(step, current)
            return replace(answer, origin="unclear", evidence=reason) if reason else answer
        if current == self.fields(step, self.before_image(step)) and not self.lasting(step):
            return Absent("the object is as it was before the call")
        return Unknown("the object is neither as it was nor as the call asked")

    def present(self, step: Step, found: Json) -> Present:
        """Return the probe's answer that the call took effect, with the response that the call would have had."""
        return Present(found, evidence="the object has the values that the call sent")

    def before_image(self, step: Step) -> Json:
        """Return the object as it was before the call."""
        if not isinstance(step.captured, dict):
            raise NeedsOperatorError("the object could not be read before the call, so its previous values are unknown")
        return step.captured

    def _find_reverted(self, step: Step, current: Json) -> list[str]:
        """Return the fields that the call changed, and to which another writer has given their previous values."""
        before = self.fields(step, self.before_image(step))
        after = self.fields(step, self.after_image(step))
        names = [
            name
            for name in sorted(before.keys() | after.keys())
            if current.get(name, self.blank) == before.get(name, self.blank) != after.get(name, self.blank)
        ]
        found = self.read(step) if names else {}
        return [name for name in names if self.matters(name, found) and not self.is_own_revert(step, name, found)]

    def _compare(self, step: Step) -> tuple[Json, Json, list[str]]:
        """Return the values that are still to be restored, the present values, and the fields changed by others."""
        before = self.fields(step, self.before_image(step))
        after = self.fields(step, self.after_image(step))
        if contains_not_kept(after) or HIDDEN_TEXT in repr(before):
            raise NeedsOperatorError("a field that the call changed was not recorded, because it is secret or too long")
        found = self.read(step)
        current = self.fields(step, found)
        previous = {}
        changed_since = []
        for name in sorted(before.keys() | after.keys()):
            was, written, now = (each.get(name, self.blank) for each in (before, after, current))
            if was not in (written, now) and self.matters(name, found):
                previous[name] = was
                if now != written:
                    changed_since.append(name)
        return previous, current, changed_since
