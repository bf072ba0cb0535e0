"""Restore the fields of GitHub's issues, comments and pull requests.

An operator decides if someone has changed one of the call's fields, even to the same value again, or commented on what
the call reopened.
"""

from __future__ import annotations

from collections.abc import Collection

from amends.integrations.catalog.edits import Edit
from amends.integrations.catalog.github.api import (
    GITHUB,
    as_parameter,
    author_of,
    in_repository,
    list_history,
    may_be_own,
    read_own_login,
)
from amends.integrations.catalog.service import Json, NoEffectError, UnclearError, build_path, sent_fields
from amends.tools.answers import Absent, Present, Unknown
from amends.tools.step import Step

_EVENTS = {
    "title": ("renamed",),
    "state": ("closed", "reopened"),
    "labels": ("labeled", "unlabeled"),
    "assignees": ("assigned", "unassigned"),
    "milestone": ("milestoned", "demilestoned"),
    "base": ("base_ref_changed",),
}
"""The issue events that show who changed a field. The REST API does not show who edited a body."""


class FieldEdit(Edit):
    """Restores the fields of an issue, a comment or a pull request."""

    def __init__(self, path: tuple[str, ...], id: str, restorable: tuple[str, ...]) -> None:
        self._segments = path
        self._id = id
        self._restorable = restorable

    def _path(self, step: Step) -> str:
        return in_repository(step, *self._segments, step.input["path"][self._id])

    def _names(self, step: Step) -> list[str]:
        return ["assignees" if name == "assignee" else name for name in sent_fields(step)]

    def read(self, step: Step) -> Json:
        found: Json = GITHUB.get(self._path(step))
        return found

    def fields(self, step: Step, found: Json) -> Json:
        fields = {name: as_parameter(name, found.get(name)) for name in self._names(step) if name in self._restorable}
        if fields.get("state") == "closed" and "state_reason" in sent_fields(step):
            fields["state_reason"] = found.get("state_reason")  # a call can change only the reason of a closed issue
        return fields

    def is_applied(self, step: Step, fields: Json) -> bool:
        sent = sent_fields(step)
        return fields == self.fields(step, {"assignees": [sent["assignee"]] if sent.get("assignee") else [], **sent})

    def write(self, step: Step, previous: Json, current: Json) -> None:
        before = self.before_image(step)
        change = {name: value for name, value in previous.items() if name != "state_reason"}
        if previous.keys() & {"state", "state_reason"} and before["state"] == "closed" and before.get("state_reason"):
            change |= {"state": "closed", "state_reason": before["state_reason"]}
        if change:
            GITHUB.send_json("PATCH", self._path(step), change)

    def find_use(self, step: Step, previous: Json) -> str | None:
        if previous.get("state") != "closed":
            return None
        left = self.after_image(step)
        found = self.read(step)
        if any(found.get(name, 0) > left.get(name, 0) for name in ("comments", "review_comments", "commits")):
            return "it has new comments or commits since the call reopened it"
        return None

    def is_own_revert(self, step: Step, field: str, found: Json) -> bool:
        return field == "state" and bool(found.get("merged"))

    def find_other_author(self, step: Step, names: Collection[str]) -> str | None:
        if not (histories := self._histories(step, names)):
            return None
        own_login = read_own_login()
        for name, events in histories.items():
            is_own = [may_be_own(author_of(each), own_login) for each in events]
            # A response proves that the call made one of the changes. If none is the compensator's, then the agent has
            # another account, and the events cannot tell it from a third one.
            if not is_own[-1] and (any(is_own) or not step.output_known):
                return f"{author_of(events[-1])} was the last to change {name}"
        return None

    def _histories(self, step: Step, names: Collection[str]) -> dict[str, list[Json]]:
        """Return the events of each of these fields that has any and that the call changed, oldest first."""
        before = self.fields(step, step.captured if isinstance(step.captured, dict) else {})
        now = self.fields(step, self.read(step)) if self._id == "number" else before
        if not (changed := [name for name in names if now.get(name) != before.get(name)]):
            return {}
        events = list_history(step, "issues", step.input["path"]["number"], "events")
        histories = {name: [each for each in events if self._concerns(each, name)] for name in changed}
        return {name: history for name, history in histories.items() if history}

    def _concerns(self, event: Json, name: str) -> bool:
        return event["event"] in _EVENTS.get(name, ())

    def lasting(self, step: Step) -> list[str]:
        names = self._names(step)
        follows_state = ("state_reason",) if "state" in names else ()
        return [name for name in names if name not in (*self._restorable, *follows_state)]


class LabelAddition(FieldEdit):
    """Removes the labels that the call added. Each label is a field, so that other changes to labels are kept."""

    blank = False

    def _added(self, step: Step) -> list[str]:
        body = step.input["body"]
        names = as_parameter("labels", body.get("labels") if isinstance(body, dict) else body)
        return [name.casefold() for name in names]

    def fields(self, step: Step, found: Json) -> Json:
        held = [name.casefold() for name in as_parameter("labels", found.get("labels"))]
        return {name: name in held for name in self._added(step)}

    def after_image(self, step: Step) -> Json:
        return {"labels": self._added(step)}

    def is_applied(self, step: Step, fields: Json) -> bool:
        return all(fields.values())

    def find_use(self, step: Step, previous: Json) -> str | None:
        return None

    def _concerns(self, event: Json, name: str) -> bool:
        return event["event"] in _EVENTS["labels"] and event["label"]["name"].casefold() == name

    def probe(self, step: Step) -> Present | Absent | Unknown:
        """Check the labels. A later write may have removed them again, and its undo would then bring them back."""
        answer = super().probe(step)
        if not isinstance(answer, Absent):
            return answer
        missing = [name for name, is_held in self.fields(step, self.before_image(step)).items() if not is_held]
        events = list_history(step, "issues", step.input["path"]["number"], "events")
        added = [e for e in events if e["event"] == "labeled" and any(self._concerns(e, name) for name in missing)]
        own_login = read_own_login() if added else None
        if any(may_be_own(author_of(each), own_login) for each in added):
            return Unknown("the call's account has added one of the labels, which has been removed since")
        return answer

    def present(self, step: Step, found: Json) -> Present:
        return Present({"_response": {"status": 200, "body": found["labels"]}}, evidence="the issue has the labels")

    def write(self, step: Step, previous: Json, current: Json) -> None:
        for removed, name in enumerate(previous):
            try:
                GITHUB.send_json("DELETE", self._path(step) + build_path("labels", name))
            except NoEffectError as error:
                if removed:  # the next attempt must not take this one's work for another writer's
                    raise UnclearError(f"{removed} label(s) were removed, but then {error}") from None
                raise

    def lasting(self, step: Step) -> list[str]:
        return []


ISSUE = FieldEdit(("issues",), "number", ("title", "body", "state", "labels", "assignees", "milestone", "type"))
PULL = FieldEdit(("pulls",), "number", ("title", "body", "state", "base", "maintainer_can_modify"))
COMMENT = FieldEdit(("issues", "comments"), "id", ("body",))
LABELS = LabelAddition(("issues",), "number", ())
