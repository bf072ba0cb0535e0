"""Handlers for creating and deleting EC2 tags.

The undo restores the earlier values. It opens `changed_since` instead if others have changed one, or reverted one after
an earlier call of the workflow on that resource.

A listing may lag behind a write, so the values after the call are computed and not read.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping
from typing import Any

from amends.integrations.catalog.aws.api import Api, RefusedError
from amends.integrations.catalog.aws.ownership import is_forced
from amends.integrations.catalog.aws.visibility import read_confirmed
from amends.integrations.catalog.service import REVERTED, UnclearError
from amends.tools import InUse, NothingToUndo, Present, Step, StillThere, Undone, Unknown, current_step

_FILTER_VALUES_MAX = 200


def read_before_create(**call: Any) -> list[dict[str, Any]]:
    """Capture each tag that `create_tags` changes, with its value before and after. None stands for no tag."""
    tags = _read_tags(call)
    wanted = {each["Key"]: each.get("Value", "") for each in call["Tags"]}
    changes = [_change(resource, key, tags, value) for resource in call["Resources"] for key, value in wanted.items()]
    return [each for each in changes if each["before"] != each["after"]]


def read_before_delete(**call: Any) -> list[dict[str, Any]]:
    """Capture each tag that `delete_tags` removes. Without `Tags`, it removes all but AWS's own."""
    tags = _read_tags(call)

    def is_removed(key: str, value: str) -> bool:
        if not call.get("Tags"):
            return not key.startswith("aws:")
        return any(each.get("Key") == key and each.get("Value", value) == value for each in call["Tags"])

    return [_change(resource, key, tags, None) for (resource, key), value in tags.items() if is_removed(key, value)]


def find_tags(step: Step) -> Present | Unknown:
    """Probe either call. Nothing shows who set or deleted a tag."""
    if _differing(step, "after"):
        return Unknown("the tags are not as the call leaves them")
    return Present({}, origin="unclear" if step.captured else "existed")


def restore_tags(step: Step, changes: list[dict[str, Any]]) -> Undone | NothingToUndo | InUse:
    """Give each tag its earlier value, unless one of them has changed since the call."""
    api = Api("ec2", step.input["aws"])
    forced = is_forced()
    if not step.output_known and not _differing(step, "before"):
        return NothingToUndo("the tags have the values that they had before the call")
    if not forced and not step.output_known:
        return InUse("the call's response was lost, and another writer may have made the same change to the tags")
    if not forced and (objection := read_confirmed(lambda: _find_objection(step))):
        return objection
    for done, (method, parameters) in enumerate(_list_requests(changes, forced=forced)):
        try:
            api(method, **parameters)
        except RefusedError as error:
            if method == "delete_tags" and error.code.endswith(".NotFound"):
                continue
            if done:  # after a refusal, the next attempt would take the restored tags for another writer's work
                raise UnclearError(f"only some tags were restored: {error}") from error
            raise
    return Undone()


def are_tags_restored(step: Step) -> Undone | StillThere:
    """Verify `restore_tags`."""
    return StillThere() if _differing(step, "before") else Undone()


def _find_objection(step: Step) -> InUse | None:
    """Return why the undo, or that of an earlier call, would overwrite another writer's tags."""
    tags = _read_tags(step.input)
    moved = [(e, now) for e in step.captured if (now := tags.get((e["resource"], e["key"]))) != e["after"]]
    if changed := [each for each, now in moved if now != each["before"]]:
        reason = f"these tags have changed since the call, so no tag was restored: {_name_tags(changed)}"
        if remaining := [e for e in step.captured if tags.get((e["resource"], e["key"])) == e["after"]]:
            reason += f". The call's value is still in {_name_tags(remaining)}"
        return InUse(reason)
    if moved and current_step().follows_own_write:
        return InUse(f"no tag was restored because of {_name_tags(each for each, _ in moved)}: {REVERTED}")
    return None


def _name_tags(changes: Iterable[Mapping[str, Any]]) -> str:
    return ", ".join(f"{each['key']!r} of {each['resource']}" for each in changes)


def _list_requests(changes: list[dict[str, Any]], *, forced: bool) -> Iterator[tuple[str, dict[str, Any]]]:
    """Yield the method and the parameters of each request that restores tags."""
    for resource in dict.fromkeys(each["resource"] for each in changes):
        own = [each for each in changes if each["resource"] == resource]
        added = [
            {"Key": each["key"]} if forced else {"Key": each["key"], "Value": each["after"]}
            for each in own
            if each["before"] is None
        ]
        if added:  # with a value, the delete is conditional
            yield "delete_tags", {"Resources": [resource], "Tags": added}
        if earlier := [{"Key": each["key"], "Value": each["before"]} for each in own if each["before"] is not None]:
            yield "create_tags", {"Resources": [resource], "Tags": earlier}


def _differing(step: Step, image: str) -> list[dict[str, Any]]:
    tags = _read_tags(step.input)
    return [each for each in step.captured if tags.get((each["resource"], each["key"])) != each[image]]


def _change(resource: str, key: str, tags: Mapping[tuple[str, str], str], after: str | None) -> dict[str, Any]:
    return {"resource": resource, "key": key, "before": tags.get((resource, key)), "after": after}


def _read_tags(call: Mapping[str, Any]) -> dict[tuple[str, str], str]:
    api = Api("ec2", call["aws"])
    ids = call["Resources"]
    chunks = (ids[at : at + _FILTER_VALUES_MAX] for at in range(0, len(ids), _FILTER_VALUES_MAX))
    pages = (
        p for chunk in chunks for p in api.pages("describe_tags", Filters=[{"Name": "resource-id", "Values": chunk}])
    )
    return {(tag["ResourceId"], tag["Key"]): tag.get("Value", "") for page in pages for tag in page["Tags"]}
