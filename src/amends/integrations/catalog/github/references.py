"""Restore GitHub's branches and tags.

A new branch or tag is deleted, unless it has moved, a pull request from or to it is open, or the tag has a release or
one of the five newest drafts. One that the call moved or deleted is moved back or created again, unless it has moved,
or the pushed commit has a review or a new pull request.
"""

from __future__ import annotations

from collections.abc import Collection

from amends.integrations.catalog.creations import Candidate, judge_candidates
from amends.integrations.catalog.edits import Edit
from amends.integrations.catalog.github.api import (
    GITHUB,
    author_of,
    in_repository,
    list_all,
    list_history,
    may_be_own,
    parse_time,
    read_activity,
    read_or_none,
    read_own_login,
)
from amends.integrations.catalog.service import Json, sent_fields
from amends.tools.answers import Absent, Present, Unknown
from amends.tools.step import Step

_DRAFTS_MAX = 5  # a release's assets can make it large


def _has_release(step: Step, tag: str) -> bool:
    """Return whether a tag has a release. Only the list shows drafts, and it begins with them."""
    newest = GITHUB.get(in_repository(step, "releases"), {"per_page": _DRAFTS_MAX})
    return any(each["tag_name"] == tag for each in newest) or read_or_none(step, "releases", "tags", tag) is not None


class ReferenceEdit(Edit):
    """Puts a branch or tag back on its previous commit, deletes it if it was new, or creates it if it was deleted.

    A reference that does not exist is an empty object.
    """

    def _name(self, step: Step) -> list[str]:
        name: str = step.input["path"].get("ref") or sent_fields(step)["ref"].removeprefix("refs/")
        return name.split("/")

    def read(self, step: Step) -> Json:
        return read_or_none(step, "git", "ref", *self._name(step)) or {}

    def before_image(self, step: Step) -> Json:
        return super().before_image(step) if "ref" in step.input["path"] else {}

    def after_image(self, step: Step) -> Json:
        return {"object": {"sha": sent_fields(step).get("sha")}}

    def fields(self, step: Step, found: Json) -> Json:
        return {"the reference": (found.get("object") or {}).get("sha")}

    def is_applied(self, step: Step, fields: Json) -> bool:
        return fields == self.fields(step, self.after_image(step))

    def probe(self, step: Step) -> Present | Absent | Unknown:
        if "ref" in step.input["path"]:
            return super().probe(step)
        # Nothing was read before a creation, so the reference may be older than the call, which then failed.
        found = self.read(step)
        if not found:
            return Absent("the reference does not exist")
        sent = sent_fields(step)
        activity = self._activity(step)
        creation = next((each for each in activity if each["activity_type"] == "branch_creation"), None)
        if creation is None:  # a tag, or the log lags
            return Unknown("the reference exists, but GitHub does not say when it was created")
        is_equal = creation["after"] == sent["sha"] and may_be_own(author_of(creation), read_own_login())
        answer = judge_candidates(step, [Candidate(found, is_equal, parse_time(creation["timestamp"]))], sent["ref"])
        return answer if isinstance(answer, Present) else Unknown("the reference exists, but may not be the call's")

    def _activity(self, step: Step) -> list[Json]:
        return read_activity(step, "/".join(("refs", *self._name(step))))

    def find_other_author(self, step: Step, names: Collection[str]) -> str | None:
        activity = self._activity(step)
        written = sent_fields(step).get("sha") or ""
        if not activity or activity[0]["after"] != (written or "0" * len(activity[0]["after"])):  # the log can lag
            return None
        if self.is_applied(step, self.fields(step, step.captured or {})):  # the call had nothing to change
            return None
        own_login = read_own_login()
        is_own = [may_be_own(author_of(each), own_login) for each in activity]
        # After a response, a log without the compensator's account only shows that the agent has another one.
        if not is_own[0] and (any(is_own) or not step.output_known):
            return f"{author_of(activity[0])} was the last to change the branch"
        return None

    def find_use(self, step: Step, previous: Json) -> str | None:
        [sha] = previous.values()
        kind, *parts = self._name(step)
        name = "/".join(parts)
        if kind == "tags":
            return "the tag has a release" if sha is None and _has_release(step, name) else None
        if kind != "heads":
            return None
        filters = ({"head": f"{step.input['path']['owner']}:{name}"}, {"base": name})
        pulls = [each for by in filters for each in list_all(in_repository(step, "pulls"), {"state": "open", **by})]
        if sha is None:
            return f"deleting the branch would close pull request #{pulls[0]['number']}" if pulls else None
        return self._find_use_of_push(step, pulls)

    def _find_use_of_push(self, step: Step, pulls: list[Json]) -> str | None:
        """Return which of the branch's open pull requests relies on the commit that the call pushed, or None."""
        pushed = sent_fields(step).get("sha")
        if not pulls or pushed is None:
            return None
        pushes = [each for each in self._activity(step) if each["after"] == pushed]
        for pull in pulls:
            if any(each.get("commit_id") == pushed for each in list_history(step, "pulls", pull["number"], "reviews")):
                return f"the commit has been reviewed in pull request #{pull['number']}"
            if pushes:  # the oldest is the call's, and later ones are undos of later steps
                delay = parse_time(pull["created_at"]) - parse_time(pushes[-1]["timestamp"])
                if delay > 0 or (delay == 0 and author_of(pull) != author_of(pushes[-1])):
                    return f"pull request #{pull['number']} was opened on the commit"
        return None

    def write(self, step: Step, previous: Json, current: Json) -> None:
        [sha] = previous.values()
        name = self._name(step)
        if sha is None:
            GITHUB.send_json("DELETE", in_repository(step, "git", "refs", *name))
        elif not any(current.values()):
            GITHUB.send_json("POST", in_repository(step, "git", "refs"), {"ref": "/".join(("refs", *name)), "sha": sha})
        else:
            GITHUB.send_json("PATCH", in_repository(step, "git", "refs", *name), {"sha": sha, "force": True})


REFERENCE = ReferenceEdit()
