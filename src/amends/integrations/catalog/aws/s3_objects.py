"""Handlers for calls that write or delete one S3 object.

An undo removes what the call added to the key's history: a version or a delete marker. Later versions stay. An object
is kept if others have added or changed its tags; its ACL is not compared. Unless versioning is enabled, a write goes to
the version "null", and its undo depends on what the key held:

- If the key was new, the object is deleted, unless it has been written again.
- If it had the same content and metadata, the object is left alone.
- If the same `with` block created the key since its last savepoint, a rollback of the whole workflow deletes the key.
  Tags that others gave the overwritten object are not noticed.
- If it had other content, that is destroyed. Bodies are never recorded, so an incident opens and an operator must
  restore the content. The undo removes nothing.

Deleting a specific version also opens an incident. The agent logs a warning for each call that destroys data. Directory
buckets cannot list versions, so writes to them are rejected.
"""

from __future__ import annotations

import functools
import logging
from collections.abc import Mapping
from typing import Any
from weakref import WeakKeyDictionary

from amends.integrations.catalog.aws.api import Api, RefusedError
from amends.integrations.catalog.aws.ownership import (
    ROUNDING_S,
    check_unused,
    count_lost_tries,
    find_response_time,
    review_response,
)
from amends.integrations.catalog.aws.s3_buckets import list_uploads
from amends.integrations.catalog.aws.s3_contents import address_bucket, is_same_object, list_edits, predict_content
from amends.integrations.catalog.service import REVERTED
from amends.integrations.outgoing.boto.locations import Finding
from amends.integrations.outgoing.boto.origins import read_time
from amends.producers.extension import find_handle
from amends.tools import (
    Absent,
    InUse,
    NothingToUndo,
    NotUndone,
    Present,
    Step,
    StillThere,
    Undone,
    Unknown,
    current_step,
)
from amends.tools.calling.blocks import find_owner

logger = logging.getLogger(__name__)

Version = dict[str, Any]
"""An entry of a key's history: `id`, `etag` (None for a delete marker), `modified` and `is_latest`."""

_NULL = "null"
_REMEMBERED_MAX = 20  # of each kind

_Written = dict[tuple[str | None, str], tuple[str, float]]  # an ETag and AWS's time, by endpoint and name
_own_objects: WeakKeyDictionary[object, dict[int, _Written]] = WeakKeyDictionary()
"""For each open workflow and each span between its savepoints, what it last wrote to each key that it created."""


def read_history(**call: Any) -> dict[str, Any]:
    """Capture the key's history before a put, a copy or the completion of an upload, and what the call will write."""
    api = Api("s3", call["aws"])
    history = _list_history(api, call)
    content = predict_content(api, call)
    latest = next((each for each in history if each["is_latest"]), None)
    destroys = _replaces_content(api, call, history)
    is_equal = destroys and latest is not None and (latest["id"], latest["etag"]) == (_NULL, content["etag"])
    existed = is_equal and is_same_object(api, call, content)
    if not history or _holds_own_object(call, history):
        review_response(functools.partial(_note_own_object, _list_own_objects(), call))
    return {**_build_image(call, history, destroys=destroys, existed=existed), "content": content}


def read_before_delete(**call: Any) -> dict[str, Any]:
    """Capture the key's history before a delete."""
    api = Api("s3", call["aws"])
    history = _list_history(api, call)
    if "VersionId" in call:
        named = [each for each in history if each["id"] == call["VersionId"]]
        image = _build_image(call, history, destroys=bool(named), existed=not named)
        return image if any(each["etag"] for each in named) else {**image, "loses_data": False}
    # With versioning enabled, even the delete of a missing key adds a marker.
    adds_nothing = _is_hidden_by_null_marker(history) or not history
    existed = adds_nothing and _read_versioning(api, call) in (("Suspended",) if history else (None,))
    return _build_image(call, history, destroys=_replaces_content(api, call, history), existed=existed)


def _list_own_objects() -> _Written:
    handle = find_handle(find_owner())
    return (
        {} if handle is None else _own_objects.setdefault(handle.identity, {}).setdefault(handle.savepoints_written, {})
    )


def _note_own_object(own: _Written, call: Mapping[str, Any], response: Mapping[str, Any]) -> Finding:
    own[call["aws"]["endpoint"], _name(call)] = _read_etag(response), read_time(response) or 0
    return Finding.OWN


def _holds_own_object(call: Mapping[str, Any], history: list[Version]) -> bool:
    """Return whether the key has only an object that the workflow wrote, and had none before that."""
    etag, at = _list_own_objects().get((call["aws"]["endpoint"], _name(call)), ("", 0))
    return [(each["id"], each["etag"], each["modified"] <= at + ROUNDING_S) for each in history] == [
        (_NULL, etag, True)
    ]


def find_write(step: Step) -> Present | Absent | Unknown:
    """Probe a put, a copy or the completion of an upload. Only the id of an upload shows who wrote an object."""
    call = step.input
    api = Api("s3", step.input["aws"])
    if "UploadId" in call and call["UploadId"] in list_uploads(**call):
        return Absent("the upload is still unfinished")
    objects, _ = _split(_list_history(api, call, is_strict=True))
    added = _added(objects, step.captured["objects"])
    if step.captured.get("existed") and objects:
        added = objects[:1]
    elif not added and not (_explain_loss(step) and all(each["id"] != _NULL for each in objects)):
        return Absent("the key has no new version")
    content = step.captured.get("content") or predict_content(api, call)
    if {each["etag"] for each in added} != {content["etag"]}:
        return Unknown("the key has changed, but its ETag does not show that this call wrote it")
    version = {} if added[0]["id"] == _NULL else {"VersionId": added[0]["id"]}
    etag = {"ETag": f'"{added[0]["etag"]}"'}
    result = {"CopyObjectResult": etag} if "CopySource" in call else etag
    output = {**result, **version, "_response": {"uncertain_tries": len(added) - 1, "at": added[0]["modified"]}}
    if step.captured.get("existed"):
        return Present(output, origin="existed")
    if "UploadId" in call and len(added) == 1:
        return Present(output)
    return Present(
        output, evidence="the key has the call's content, which another writer may have put", origin="unclear"
    )


def find_delete(step: Step) -> Present | Absent | Unknown:
    """Probe a delete. Nothing shows who deleted a key."""
    if step.captured.get("existed"):
        return Present({}, origin="existed")
    history = _list_history(Api("s3", step.input["aws"]), step.input, is_strict=True)
    objects, markers = _split(history)
    if "VersionId" in step.input:
        is_there = any(each["id"] == step.input["VersionId"] for each in history)
        return Absent("the version still exists") if is_there else Present({})
    if _added(objects, step.captured["objects"]):
        return Unknown("the key has been written since")
    if added := _added(markers, step.captured["markers"]):
        output = {"DeleteMarker": True, "VersionId": added[0]["id"], "_response": {"uncertain_tries": len(added) - 1}}
        return Present(output, evidence="the key has a new delete marker, which may be another's", origin="unclear")
    return Absent("the key has not changed") if history else Present({})


def remove_version(step: Step) -> Undone | NothingToUndo | NotUndone | InUse:
    """Remove the version or delete marker that the call added."""
    call = step.input
    if why := _explain_loss(step):
        return _lost(call, why)
    api = Api("s3", call["aws"])
    history = _list_history(api, call, is_strict=True)
    own = _find_own(step, history)
    if not own:
        if current_step().follows_own_write and _is_reverted(step, history):
            return InUse(f"{_name(call)}: {REVERTED}")
        return NothingToUndo("the key has no version from this call")
    if in_use := check_unused(_name(call), lambda: _list_changes(api, step, own[0]), may_lag=False):
        return in_use
    earlier = step.captured["objects"][:1]
    if earlier and all(each["id"] != earlier[0]["id"] for each in history):
        return _lost(call, f"its version {earlier[0]['id']} has been deleted since")
    for version in reversed(own):  # the newest goes last, because a repeated undo finds the others through it
        try:
            api("delete_object", **address_bucket(call), Key=call["Key"], **_address_version(api, step, version))
        except RefusedError as error:
            if error.code == "PreconditionFailed":
                return InUse(f"{_name(call)} has been overwritten since the call, so it was kept")
            raise
    return Undone()


def is_version_removed(step: Step) -> Undone | StillThere:
    """Verify `remove_version`."""
    history = _list_history(Api("s3", step.input["aws"]), step.input, is_strict=True)
    if _explain_loss(step) or _find_own(step, history):
        return StillThere()
    return Undone("the key has no version from this call")


def _build_image(call: Mapping[str, Any], history: list[Version], *, destroys: bool, existed: bool) -> dict[str, Any]:
    """Return a before-image. An equal overwrite counts in `destroys` but not in `loses_data`."""
    is_own = _holds_own_object(call, history)
    if loses_data := destroys and not existed and not is_own:
        logger.warning("a call destroys data in the bucket %r, which a rollback cannot restore", call["Bucket"])
    recorded = [{name: each[name] for name in ("id", "etag", "modified")} for each in history]
    objects, markers = (entries[:_REMEMBERED_MAX] for entries in _split(recorded))
    flags = {"destroys": destroys, "existed": existed, "loses_data": loses_data, "was_own": is_own}
    return {"objects": objects, "markers": markers, "was_hidden": _is_hidden_by_null_marker(history), **flags}


def _replaces_content(api: Api, call: Mapping[str, Any], history: list[Version]) -> bool:
    has_null = any(each["id"] == _NULL and each["etag"] for each in history)
    return has_null and _read_versioning(api, call) != "Enabled"


def _is_hidden_by_null_marker(history: list[Version]) -> bool:
    return any(each["id"] == _NULL and not each["etag"] and each["is_latest"] for each in history)


def _explain_loss(step: Step) -> str:
    """Return why the call cannot be undone, or ""."""
    is_unneeded = step.captured.get("was_own") and current_step().is_whole_rollback
    if not step.captured["destroys"] or step.captured.get("existed") or is_unneeded:
        return ""
    return "the call deleted a version permanently" if "VersionId" in step.input else "the bucket's versioning was off"


def _find_own(step: Step, history: list[Version]) -> list[Version]:
    """Return the entries that the call added, newest first. Another writer may have overwritten the version "null"."""
    if not _has_added_entry(step):
        return []
    objects, markers = _split(history)
    entries, known = (
        (objects, step.captured["objects"]) if _read_etag(step.output) else (markers, step.captured["markers"])
    )
    version = step.output.get("VersionId") or _NULL
    at = next((at for at, each in enumerate(entries) if each["id"] == version), None)
    if at is None:
        return []
    # Each of botocore's tries whose response was lost may have added an equal version just before this one.
    twins = [each for each in _added(entries[at + 1 :], known) if each["etag"] == entries[at]["etag"]]
    return [entries[at], *twins[: count_lost_tries(step)]]


def _has_added_entry(step: Step) -> bool:
    is_new = "VersionId" not in step.input and not step.captured.get("existed")
    return is_new and bool(_read_etag(step.output) or step.output.get("DeleteMarker"))


def _is_reverted(step: Step, history: list[Version]) -> bool:
    """Given that the call's entry is gone, return whether one from before the call is the key's latest again."""
    earlier = {(each["id"], each["etag"]) for each in (*step.captured["objects"], *step.captured["markers"])}
    return _has_added_entry(step) and any(e["is_latest"] and (e["id"], e["etag"]) in earlier for e in history)


def _read_etag(response: Mapping[str, Any]) -> str:
    return str(response.get("CopyObjectResult", response).get("ETag", "")).strip('"')


def _list_changes(api: Api, step: Step, version: Version) -> list[str]:
    """Describe what others have done to the call's version."""
    if (version["etag"] or "") != _read_etag(step.output):
        return ["it has been overwritten"]
    if version["id"] == _NULL and (at := find_response_time(step)) and version["modified"] > at + ROUNDING_S:
        return ["it has been written again"]
    content = step.captured.get("content")
    return list_edits(api, step.input, version["id"], content) if content else []


def _address_version(api: Api, step: Step, version: Version) -> dict[str, str]:
    """Return the parameters of the delete that removes a version."""
    if version["id"] == _NULL and version["etag"]:
        versioning = _read_versioning(api, step.input)
        # In a suspended bucket, the call replaced a marker that hid older versions, and a plain delete restores it.
        restores_marker = versioning == "Suspended" and step.captured.get("was_hidden")
        if versioning is None or restores_marker:
            return {"IfMatch": f'"{version["etag"]}"'}
    return {"VersionId": version["id"]}


def _list_history(api: Api, call: Mapping[str, Any], *, is_strict: bool = False) -> list[Version]:
    """Return the key's versions, then its delete markers, each newest first. Unlike a HEAD, this needs no SSE-C key.

    With `is_strict`, a missing bucket is an error at other providers than AWS, where each account may have its own.
    """
    found: list[Version] = []
    listing = {**address_bucket(call), "Prefix": call["Key"], "PaginationConfig": {"PageSize": 100}}
    missing = () if is_strict and call["aws"]["endpoint"] else ("NoSuchBucket",)
    for page in api.pages("list_object_versions", *missing, **listing):
        entries = [*page.get("Versions", ()), *page.get("DeleteMarkers", ())]
        found += (_describe(each) for each in entries if each["Key"] == call["Key"])
        if any(each["Key"] != call["Key"] for each in entries):  # the key sorts before all that it is a prefix of
            break
    return found


def _describe(entry: Mapping[str, Any]) -> Version:
    etag = entry.get("ETag", "").strip('"') or None
    version = entry.get("VersionId") or _NULL
    modified = entry["LastModified"].timestamp()
    return {"id": version, "etag": etag, "modified": modified, "is_latest": entry.get("IsLatest", False)}


def _split(history: list[Version]) -> tuple[list[Version], list[Version]]:
    return [each for each in history if each["etag"]], [each for each in history if not each["etag"]]


def _added(entries: list[Version], known: list[Version]) -> list[Version]:
    """Return the entries that are newer than all the captured ones."""
    seen = {_identify(each) for each in known}
    return entries[: next((at for at, each in enumerate(entries) if _identify(each) in seen), len(entries))]


def _identify(version: Version) -> tuple[object, ...]:
    return version["id"], version["etag"], version["modified"]


def _read_versioning(api: Api, call: Mapping[str, Any]) -> str | None:
    return (api.find("get_bucket_versioning", "NoSuchBucket", Bucket=call["Bucket"]) or {}).get("Status")


def _name(call: Mapping[str, Any]) -> str:
    return f"s3://{call['Bucket']}/{call['Key']}"


def _lost(call: Mapping[str, Any], why: str) -> NotUndone:
    return NotUndone(
        f"the earlier content of {_name(call)} cannot be restored, because {why}. The key was left as it is. Restore "
        "it from a backup, or accept the loss",
        retryable=False,
    )
