"""The undos, probes and checks of a declared resource.

| Call | Its undo |
|---|---|
| Create | Deletes the object, if it equals the response outside `ignore` and every list in `referenced_by` is empty. |
| Update | Restores the fields that the call changed, unless someone has changed one of them. Then reads them again. |
| A PUT that found no object, and got 201 | Deletes the object, as for a create. |
| Delete | There is none, because an object that is posted back has a new id and no children. |

Anything else goes to an operator, who can undo it anyway. So does a field that changed although the call did not send
it, a sent field that no read shows, an update with a query that `ignore` does not list, as in `?notify`, and a create
whose response was lost. After a lost response to an update or a delete, amends reads the object. The before-image of a
delete is recorded for the operator, who also decides the workflow's earlier calls on that object.

If a response is not the object, the call is taken to have left what it sent. A create's id can then come from the
`Location` header. Secret fields are not compared. An operator restores one that a call has sent, so list it in `ignore`
if your agent only sends it back. A 404 or 410 means that the object is gone only after an undo has sent its DELETE,
because a service gives the same answer to a token that cannot see the object.

A workflow's calls to one connection are undone one by one, newest first, so one conflict holds back the earlier undos.
"""

from __future__ import annotations

from collections.abc import Collection
from dataclasses import dataclass
from http import HTTPStatus
from urllib.parse import unquote, urlsplit

from amends.integrations.catalog.comparison import find_differences, without_fields
from amends.integrations.catalog.edits import Edit
from amends.integrations.catalog.rest.resource import Resource, fill
from amends.integrations.catalog.service import ChangedSince, Json, NeedsOperatorError, recorded_output
from amends.integrations.outgoing.responses import RESPONSE
from amends.schemas.payload.codec import contains_not_kept
from amends.tools.answers import Absent, AlreadyUndone, InUse, Present, StillThere, Undone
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
            if current_step().forced:
                return AlreadyUndone("the object is gone")
            return InUse("the object was not found. Someone has deleted it, or the compensator's token cannot see it")
        if not current_step().forced:
            if changed := find_differences(self.of.view(self._find_left(step, found)), self.of.view(found)):
                return InUse(f"{', '.join(changed)} changed since the call, so the object was not deleted. {_ADVICE}")
            if reference := self.of.find_reference(found | address):
                return InUse(f"{reference}, so the object was not deleted")
        self.of.service.send_json("DELETE", fill(self.of.item, address))
        return None

    def verify(self, step: Step) -> Undone | StillThere:
        """Check whether the object is gone."""
        if self.of.read(address := self._find_address(step)) is not None:
            return StillThere("the object exists")
        if not current_step().reported_done:  # a service may also answer 404 to a token that has expired
            self.of.service.get(fill(self.of.collection, address))
        return Undone("the object is gone")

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
        return Creation(self.of).undo(step) if self._has_created(step) else self.undo(step)  # type: ignore[func-returns-value]

    def verify(self, step: Step) -> Undone | StillThere:
        return Creation(self.of).verify(step) if self._has_created(step) else super().verify(step)

    def present(self, step: Step, found: Json) -> Present:
        """Only what the call sent counts as its work, because others may have changed the rest since."""
        return super().present(step, {})

    def read(self, step: Step) -> Json:
        if (found := self.of.read(self.before_image(step) | step.input["path"])) is None:
            raise ChangedSince("the object has been deleted, or the compensator's token cannot see it")
        return found

    def before_image(self, step: Step) -> Json:
        return self.of.unwrap(super().before_image(step))

    def after_image(self, step: Step) -> Json:
        """Return what the call has left alone, then what it sent, and on top of that its response."""
        return (
            ({} if self.method == "PUT" else self.before_image(step)) | self._find_sent(step) | self._find_answer(step)
        )

    def fields(self, step: Step, found: Json) -> Json:
        return without_fields(self.of.view(found), self._find_secrets(step))  # type: ignore[no-any-return]

    def is_applied(self, step: Step, fields: Json) -> bool:
        sent = without_fields(self._find_sent(step), (*self.of.ignore, *self.lasting(step)))
        return bool(sent) and all(fields.get(name) == value for name, value in sent.items())

    def lasting(self, step: Step) -> list[str]:
        """Return what no comparison can follow: secrets, sent fields that no read shows, and the call's query."""
        before, answer = self.of.view(self.before_image(step)), self._find_answer(step)
        sent, secrets = without_fields(self._find_sent(step), self.of.ignore), self._find_secrets(step)
        shown = (before | (answer or self.read(step))).keys() - secrets - (self.of.as_sent.keys() - answer.keys())
        emptied = (name for name in secrets & answer.keys() if before.get(name) != self.of.view(answer).get(name))
        query = (f"?{name}" for name, value in step.input["query"].items() if not contains_not_kept(value))
        return sorted({*(sent.keys() - shown), *emptied, *(set(query) - set(self.of.ignore))})

    def is_own_revert(self, step: Step, field: str, found: Json) -> bool:
        """A field that both a PUT and its response leave out may never have changed."""
        return field not in self._find_sent(step) | self._find_answer(step)

    def find_other_author(self, step: Step, names: Collection[str]) -> str | None:
        """A field that changed but was not sent is the call's only if such a call clears fields, and it is empty."""
        after, sent = self.fields(step, self.after_image(step)), self._find_sent(step)
        unsent = {name: value for name, value in after.items() if name not in sent and (value or not self._is_whole)}
        before = {name: value for name, value in self.fields(step, self.before_image(step)).items() if name in unsent}
        changed = find_differences(before, unsent)
        return f"{', '.join(changed)} changed around the call, which did not send it. {_ADVICE}" if changed else None

    def write(self, step: Step, previous: Json, current: Json) -> None:
        before, sent = self.of.as_request(self.before_image(step)), self._find_sent(step)
        body = self.of.as_request(self.read(step)) if self._is_whole else {}
        masked = {
            name for name, value in self.of.hide_secrets(body).items() if HIDDEN_TEXT in repr(value)
        } - sent.keys()
        dropped = previous.keys() - before.keys() if self.method == "PUT" else set()  # PUT removes what it leaves out
        body |= {name: before.get(name) for name in previous}
        body = {name: value for name, value in body.items() if name not in masked | dropped}
        is_wrapped = self.of.envelope and self.of.envelope in step.input["body"]
        path = fill(self.of.item, step.input["path"])
        self.of.service.send_json(self.method, path, {self.of.envelope: body} if is_wrapped else body)
        if wrong := find_differences(current | previous, self.fields(step, self.read(step))):
            raise NeedsOperatorError(
                f"the restore was sent, but the service left {', '.join(wrong)} with another value"
            )

    @property
    def _is_whole(self) -> bool:
        return self.method == "PUT" or self.of.send_whole

    def _has_created(self, step: Step) -> bool:
        """A read that found nothing is not enough, because it also misses an archived object."""
        status = step.output.get(RESPONSE, {}).get("status") if isinstance(step.output, dict) else None
        return step.captured is None and status == HTTPStatus.CREATED

    def _find_answer(self, step: Step) -> Json:
        """Return the response if it is the object or a part of it."""
        answer = self.of.unwrap(step.output)
        return answer if self.of.id_field in answer or answer.keys() & self._find_sent(step).keys() else {}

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
