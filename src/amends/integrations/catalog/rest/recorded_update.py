"""Read an update from its step, and build the request that takes it back. No I/O."""

from __future__ import annotations

import re
from collections.abc import Iterable
from typing import Any

from amends.integrations.catalog.comparison import without_fields
from amends.integrations.catalog.leaves import (
    Path,
    Unstated,
    describe,
    is_empty,
    is_same,
    list_differences,
    list_leaves,
    mentions,
    shows,
    value_at,
    with_leaves,
)
from amends.integrations.catalog.rest.attribution import Evidence, attribute, is_secret
from amends.integrations.catalog.rest.operations import as_fields, as_operations, find_operations
from amends.integrations.catalog.rest.resource import BESIDE, Resource, find_steady_blocks
from amends.integrations.catalog.service import Json, NeedsOperatorError
from amends.tools.step import Step

_IDENTITY = re.compile(r"(date)?creat(ed|ion)(at|on|date|time|timestamp)?|[gu]?uid|(tenant|workspace|realm)(id)?")
"""The fields that an object keeps for life, in lowercase and without separators."""
_IDENTITY_PARENTS = ((), ("meta",), ("metadata",))
"""Where such a field describes the object itself. Elsewhere, it may belong to a linked object."""
_LINK_IDS = ("id", "_id", "gid", "uid", "uuid", "self", "href")


class RecordedUpdate:
    """An update, compared with its object's present body.

    Args:
        sets: The fields of an action or a soft delete, whose body does not name them.

    Raises:
        NeedsOperatorError: The request's body was not recorded.
    """

    def __init__(self, of: Resource, method: str, sets: Json, step: Step, present: Json) -> None:
        self._of = of
        self._is_put = method == "PUT"
        self._is_whole = self._is_put or of.send_whole
        self._is_action = bool(sets)
        self._body = step.input.get("body")
        self._operations = [] if sets else find_operations(self._body)
        request = _read_request(of, step, sets, self._operations)
        self._is_wrapped = of.is_wrapped(request)
        self._beside = find_steady_blocks(step.output, step.written) | set(request if self._is_wrapped else ())
        self._named = _hide_secrets(of, of.flatten(request, self._beside))
        self._old = of.as_request(of.flatten(step.captured, self._beside))
        read_back = step.written if of.is_object(step.written) else None
        self._around_call = [self._old, *(of.flatten(body, self._beside) for body in (step.output, read_back))]
        answer = of.flatten(step.output, self._beside)
        # A response with neither the id nor a sent field, such as {"status": "ok"}, does not show the object.
        answered = answer if answer.keys() & {of.id_path[0], *self._named} else {}
        self.evidence = Evidence(
            before=self.view(step.captured),
            sent=without_fields(self._named, self._of.ignore),
            answer={name: value for name, value in self.view(step.output).items() if name in answered},
            read_back=None if read_back is None else self.view(read_back),
            now=self.view(present),
            may_replace=self._is_whole and not sets,
            is_action=self._is_action,
            id_path=of.id_path,
        )
        self.leaves = attribute(self.evidence)
        # An undeclared query parameter may have had an effect that no read shows.
        self.leaves.unreadable.update((name,) for name in of.list_unknown_query(step.input["query"]))

    def view(self, body: Any) -> Json:
        return self._of.view(body, self._beside)

    def list_signs_of_another_object(self) -> list[Path]:
        """Return the fields which show that the URL leads to another object now, as another tenant's token can."""
        known = self.evidence
        signs = []
        for path in list_differences(known.before, known.now):
            if not _is_identity(path):
                continue
            if is_empty(value_at(known.before, path)) or is_empty(value_at(known.now, path)):
                continue
            # A field that changed with the call is evidently not one that this service keeps for life.
            changed_with_call = [*self.leaves.own, *list_differences(known.before, known.read_back or known.before)]
            if not _is_below(path, changed_with_call):
                signs.append(path)
        return signs

    def list_unrestored(self, paths: Iterable[Path], present: Json) -> list[Path]:
        """Return those of some leaves that do not have their previous values."""
        now = self.view(present)
        return [path for path in paths if not is_same(self.evidence.before, now, path)]

    def list_ignored_writes(self, present: Json) -> list[Path]:
        """Return the ignored leaves that still have a new value which the call sent."""
        now = self._of.as_request(self._of.flatten(present, self._beside))
        return [
            path
            for path in list_differences(self._old, now)
            if mentions(self._named, path)
            and not mentions(self.evidence.sent, path)
            and shows(value_at(now, path), value_at(self._named, path))
        ]

    def build_restore(self, paths: list[Path], present: Json, media_type: str, *, sends_nulls: bool = False) -> Any:
        """Return a body in the call's shape that gives some leaves their previous values.

        A key that the call added is left out, which removes it if the service replaces its parent. If the service is
        known to merge there, or with `sends_nulls`, it is sent as null.
        """
        current = self._of.as_request(self._of.flatten(present, self._beside))
        if self._operations:
            paths = [self._locate(path) for path in paths]
            return as_operations(self._body, paths, self._wrap(self._old), self._wrap(current))
        body = with_leaves({}, self._find_leaves_to_keep(paths, present, current, media_type))
        for path in paths:
            is_top_level_patch = len(path) == 1 and not self._is_put
            merges = sends_nulls or "merge-patch" in media_type or is_top_level_patch
            if merges or mentions(self._old, path):
                body = with_leaves(body, {path: value_at(self._old, path)})
            elif not mentions(body, path[:-1]):
                # The parent must be sent, even if it is empty, for the service to replace it.
                body = with_leaves(body, {path[:-1]: {}})
        return self._wrap(body)

    def _find_leaves_to_keep(self, paths: list[Path], present: Json, current: Json, media_type: str) -> dict[Path, Any]:
        """Return the present values that a restore sends along, because the service might otherwise clear them.

        It repeats what the call sent unchanged, such as the object's key, which the service may require. It leaves out
        what the call left out without harm, since such a field may be read-only.
        """
        known = self.evidence
        now = self.view(present)
        secrets = [path for path, value in list_leaves(self._of.hide_secrets(current)).items() if is_secret(value)]
        repeated = (name for name, sent in self._named.items() if shows(self._old.get(name), sent))
        blocks = {path[0] for path in paths} | {name for name in repeated if not is_secret(self._named[name])}
        # Another kind of request may not merge as the call did.
        is_like_call = "json" in media_type and not self._is_action and not self._of.send_whole
        # No read shows a password that the call has stored, but a restore without it may erase it all the same.
        unshown = {path: None for path in self.leaves.unreadable if not is_empty(value_at(known.sent, path))}
        links = self._list_changed_links(paths)
        kept = {}
        for path, value in (unshown | list_leaves(current)).items():
            is_at_risk = path[0] in blocks or (self._is_whole and not path[0].startswith(BESIDE))
            if not is_at_risk or _is_below(path, paths):
                continue
            secret = next((each for each in secrets if _is_below(path, [each])), None)
            # The views hide secret and ignored leaves, which a colleague may have added since the call.
            is_new = not is_empty(value) and all(is_empty(value_at(each, secret or path)) for each in self._around_call)
            if secret and not mentions(self._named, path):  # the read may show a mask
                if self._is_action or is_new:
                    raise NeedsOperatorError(f"a restore would have to send the secret {describe([path])}")
                continue
            was_changed = _is_below(path, [*self.leaves.own, *self.leaves.unclear])
            has_survived = is_same(known.before, now, path) and not (was_changed or is_new)
            # A value in the read after the call may be a colleague's, unless it describes a newly linked object.
            witness = known.after if _is_below(path, links) else known.answer
            is_set_by_service = _is_below(path, self.leaves.unclear) and is_same(witness, now, path)
            is_safe_to_omit = is_like_call and (has_survived or is_set_by_service)
            if mentions(self._named, path) or not is_safe_to_omit:
                if _is_below(path, self.leaves.unreadable):
                    raise NeedsOperatorError(
                        f"a restore would have to send {describe([path])}, which may be masked or hidden. "
                        "Restore the object by hand, and mark the call as undone"
                    )
                kept[path] = value
        return kept

    def _list_changed_links(self, paths: list[Path]) -> list[Path]:
        """Return the parents of some leaves that have another id since the call, as a priority set by its name has."""
        changed = list_differences(self.evidence.before, self.evidence.after)
        parents = {path[:-1] for path in paths if len(path) > 1}
        return [path[:-1] for path in changed if path[:-1] in parents and path[-1].lower() in _LINK_IDS]

    def _locate(self, path: Path) -> Path:
        """Return where a leaf is in a request's body."""
        if not self._is_wrapped:
            return path
        if path[0].startswith(BESIDE):
            return (path[0].removeprefix(BESIDE), *path[1:])
        return (self._of.envelope, *path)

    def _wrap(self, fields: Json) -> Json:
        envelope: Json = {self._of.envelope: {}} if self._is_wrapped else {}
        return with_leaves(envelope, {self._locate((name,)): value for name, value in fields.items()})


def _read_request(of: Resource, step: Step, sets: Json, operations: list[Json]) -> Json:
    """Return the fields that a call has sent, in their envelope if the service expects one."""
    body = step.input.get("body")
    if sets:
        expects_envelope = of.envelope and (not body or of.is_wrapped(body))
        return {of.envelope: sets} if expects_envelope else sets
    if operations:
        body = as_fields(operations, of.unwrap(step.captured) | step.captured)
    if not isinstance(body, dict):
        raise NeedsOperatorError("the request's body was not recorded, or is not a JSON object")
    # A call may send only fields beside the envelope, such as `permissions`. An empty envelope keeps them from being
    # read as the object's own fields.
    beside = step.captured.keys() - of.unwrap(step.captured).keys()
    is_all_beside = bool(body) and body.keys() <= beside
    if of.envelope and is_all_beside:
        return {of.envelope: {}} | body
    return body


def _is_identity(path: Path) -> bool:
    if path[:-1] not in _IDENTITY_PARENTS:
        return False
    name = re.sub("[-_]", "", path[-1].lower())
    return _IDENTITY.fullmatch(name) is not None


def _hide_secrets(of: Resource, sent: Json) -> Json:
    """Hide the secrets of a request, but keep its `Unstated` values, which would otherwise be hidden too."""
    unstated = {path: value for path, value in list_leaves(sent).items() if isinstance(value, Unstated)}
    return with_leaves(of.hide_secrets(sent), unstated)


def _is_below(path: Path, parents: Iterable[Path]) -> bool:
    return any(path[: len(parent)] == parent for parent in parents)
