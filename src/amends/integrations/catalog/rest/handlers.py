"""The undos, probes and checks of a declared resource.

| Call | Its undo |
|---|---|
| Create | Deletes the object, if it equals the response outside `ignore` and every list in `referenced_by` is empty. |
| Update | Restores the fields that the call changed, unless someone has changed one of them. Then reads them again. |
| A PUT that found no object | Deletes the object, as for a create. |
| Delete | There is none, because an object that is posted back has a new id and no children. |

Anything else goes to an operator, who can undo it anyway. So does a field that changed although the call did not send
it, a sent field that no read shows, and a create whose response was lost. After a lost response to an update or a
delete, amends reads the object. The before-image of a delete is recorded for the operator.

If a response is not the object, the call is taken to have left what it sent. A create's id can then come from the
`Location` header. Secret fields are not compared, and an operator restores one that a call has set. A 404 or 410 means
that the object is gone only if the compensator can read the collection, or has just deleted the object itself.

A workflow's calls to one connection are undone one by one, newest first, so one conflict holds back the earlier undos.
"""

from __future__ import annotations

from collections.abc import Collection
from dataclasses import dataclass
from urllib.parse import unquote, urlsplit

from amends.integrations.catalog.comparison import find_differences, without_fields
from amends.integrations.catalog.edits import Edit
from amends.integrations.catalog.rest.resource import Resource, fill
from amends.integrations.catalog.service import ChangedSince, Json, NeedsOperatorError, recorded_output
from amends.integrations.outgoing.responses import RESPONSE
from amends.tools.answers import Absent, AlreadyUndone, InUse, Present, StillThere, Undone, Unknown
from amends.tools.contracts.ready_made import HIDDEN_TEXT
from amends.tools.runner import current_step
from amends.tools.step import Step

_ADVICE = "If the service does that by itself, add it to the resource's `ignore`"


@dataclass(frozen=True)
class Creation:
    """The handlers of a call that has created an object."""

    of: Resource

    def undo(self, step: Step) -> AlreadyUndone | InUse | None:
        """Delete the object, unless it has changed or is in use."""
        if (found := self.of.read(address := self._find_address(step))) is None:
            return AlreadyUndone("the object is gone")
        if not current_step().forced:
            if changed := find_differences(self.of.view(self._find_left(step, found)), self.of.view(found)):
                return InUse(f"{', '.join(changed)} changed since the call, so the object was not deleted. {_ADVICE}")
            if reference := self.of.find_reference(found | address):
                return InUse(f"{reference}, so the object was not deleted")
        self.of.service.send_json("DELETE", fill(self.of.item, address))
        return None

    def verify(self, step: Step) -> Undone | StillThere:
        """Check whether the object is gone."""
        found = self.of.read(self._find_address(step), trusts_gone=current_step().reported_done)
        return Undone("the object is gone") if found is None else StillThere("the object exists")

    def _find_address(self, step: Step) -> Json:
        output = recorded_output(step)
        location = urlsplit(str(output.get(RESPONSE, {}).get("headers", {}).get("location", "")))
        last_segment = unquote(location.path.rstrip("/").rpartition("/")[2])
        return {self.of.id_field: last_segment, **self.of.unwrap(output), **step.input["path"]}

    def _find_left(self, step: Step, found: Json) -> Json:
        """Return the response's object, completed with what the call sent."""
        sent = {name: value for name, value in self.of.unwrap(step.input.get("body")).items() if name in found}
        return {self.of.id_field: found[self.of.id_field], **sent, **self.of.unwrap(step.output)}


@dataclass(frozen=True)
class Update(Edit):
    """The handlers of a call that has changed an object, or with PUT may have created it."""

    of: Resource
    method: str

    def undo_or_delete(self, step: Step) -> AlreadyUndone | InUse | None:
        """Restore the object's fields, or delete it if the call created it."""
        return Creation(self.of).undo(step) if step.captured is None else self.undo(step)

    def verify(self, step: Step) -> Undone | StillThere:
        return Creation(self.of).verify(step) if step.captured is None else super().verify(step)

    def probe(self, step: Step) -> Present | Absent | Unknown:
        if step.captured is not None:
            return super().probe(step)
        is_absent = self.of.read(step.input["path"]) is None
        return Absent("the object does not exist") if is_absent else Unknown("the call may have created the object")

    def present(self, step: Step, found: Json) -> Present:
        """Only what the call sent counts as its work, because others may have changed the rest since."""
        return super().present(step, {})

    def read(self, step: Step) -> Json:
        if (found := self.of.read(self.before_image(step) | step.input["path"])) is None:
            raise ChangedSince("the object has been deleted")
        return found

    def before_image(self, step: Step) -> Json:
        return self.of.unwrap(super().before_image(step))

    def after_image(self, step: Step) -> Json:
        """Return the response's object, or else what the call sent on top of what it has left alone."""
        if self._is_answered(step):
            return self.of.unwrap(step.output)
        return ({} if self.method == "PUT" else self.before_image(step)) | self._find_sent(step)

    def fields(self, step: Step, found: Json) -> Json:
        return without_fields(self.of.view(found), self._find_secrets(step))  # type: ignore[no-any-return]

    def is_applied(self, step: Step, fields: Json) -> bool:
        sent = without_fields(self._find_sent(step), (*self.of.ignore, *self.lasting(step)))
        return bool(sent) and all(fields.get(name) == value for name, value in sent.items())

    def lasting(self, step: Step) -> list[str]:
        """Return the secrets that the call has set, and the fields that it sent and that no read shows."""
        before, after = self.of.view(self.before_image(step)), self.of.view(self.after_image(step))
        sent, secrets = without_fields(self._find_sent(step), self.of.ignore), self._find_secrets(step)
        shown = (before | after if self._is_answered(step) else before | self.read(step)).keys() - secrets
        emptied = (name for name in secrets if self._is_answered(step) and before.get(name) != after.get(name))
        return sorted({*(sent.keys() - shown), *emptied})

    def is_own_revert(self, step: Step, field: str, found: Json) -> bool:
        """Without an answer, a field that a PUT left out may never have changed."""
        return not self._is_answered(step) and field not in self._find_sent(step)

    def find_other_author(self, step: Step, names: Collection[str]) -> str | None:
        """A field that changed but was not sent is the call's only if the call has emptied it."""
        after, sent = self.fields(step, self.after_image(step)), self._find_sent(step)
        unsent = {name: value for name, value in after.items() if name not in sent and value}
        before = {name: value for name, value in self.fields(step, self.before_image(step)).items() if name in unsent}
        changed = find_differences(before, unsent)
        return f"{', '.join(changed)} changed around the call, which did not send it. {_ADVICE}" if changed else None

    def write(self, step: Step, previous: Json, current: Json) -> None:
        before = self.of.as_request(self.before_image(step))
        body = self.of.as_request(self.read(step)) if self.of.send_whole or self.method == "PUT" else {}
        body |= {name: before.get(name) for name in previous}
        if self.method == "PUT":  # which removes a field by leaving it out
            body = {name: value for name, value in body.items() if name in before or name not in previous}
        is_wrapped = self.of.envelope and self.of.envelope in step.input["body"]
        path = fill(self.of.item, step.input["path"])
        self.of.service.send_json(self.method, path, {self.of.envelope: body} if is_wrapped else body)
        if wrong := find_differences(current | previous, self.fields(step, self.read(step))):
            raise NeedsOperatorError(
                f"the restore was sent, but the service left {', '.join(wrong)} with another value"
            )

    def _is_answered(self, step: Step) -> bool:
        """Return whether the response is the object, and not just its id."""
        answered = self.of.unwrap(step.output).keys()
        return self.of.id_field in answered and len(answered & self.before_image(step).keys()) > 1

    def _find_sent(self, step: Step) -> Json:
        if not isinstance(step.input.get("body"), dict):
            raise NeedsOperatorError("the request's body was not recorded, or is not a JSON object")
        return self.of.unwrap(step.input["body"])

    def _find_secrets(self, step: Step) -> set[str]:
        images = (self.of.view(image) for image in (self.before_image(step), self.after_image(step)))
        return {name for image in images for name, value in image.items() if HIDDEN_TEXT in repr(value)}


@dataclass(frozen=True)
class Deletion:
    """The probe of a call that deletes an object."""

    of: Resource

    def probe(self, step: Step) -> Present | Absent:
        """Check whether the object is gone."""
        if step.captured is None or self.of.read(self.of.unwrap(step.captured) | step.input["path"]) is not None:
            return Absent("the call has deleted nothing")
        return Present({}, evidence="the object is gone")
