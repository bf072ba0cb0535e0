"""Handlers for calls that write DynamoDB items: single writes, batches and transactions.

An image has one entry for each item that a call writes, in the call's order. It holds the `Item` of a put or a delete,
and only the `Attributes` that an update touches. Both are null if the item does not exist. The compensator compares the
current image with the recorded ones, and the restore is conditional as well.

Counters are not compared, because subtracting is right whatever others have added since, unless they have reset it
(see `may_be_reset`). Only the before-image has `Counters`, so a counter that others have moved back to its earlier
value does not pass for one that is restored.
Subtracting twice would be wrong, so `are_items_restored` never lets the undo of a counter run again.
"""

from __future__ import annotations

import contextlib
import functools
from collections.abc import Mapping
from typing import Any

from amends.integrations.catalog.aws.api import Api, RefusedError
from amends.integrations.catalog.aws.dynamodb_restores import (
    Request,
    build_restore,
    build_reversal,
    compute_left,
    may_be_reset,
    read_number,
)
from amends.integrations.catalog.aws.dynamodb_updates import (
    EXACT,
    Item,
    Update,
    as_number,
    find_value,
    label,
    parse_update,
)
from amends.integrations.catalog.aws.ownership import count_lost_tries, is_forced, review_response
from amends.integrations.outgoing.boto.locations import Finding, current_sender
from amends.integrations.outgoing.boto.records import normalize_attribute
from amends.schemas._record import Record
from amends.schemas.payload.codec import Cut
from amends.schemas.rules.data_flow import name_change
from amends.tools import InUse, Present, Step, StillThere, Undone, Unknown, current_step
from amends.tools.runner import leave_to_operator
from amends.tools.step import handled_step

Entry = dict[str, Any]
Image = list[Entry]

_NO_ITEM = ("ResourceNotFoundException", "ValidationException")  # the call then fails with DynamoDB's own error
_CHANGED = InUse("an item has changed since the call. Nothing was restored, so that the newer value is kept")


class _Write(Record):
    """One item's part of a call.

    Attributes:
        attributes: The whole item for a put, and its key otherwise.
        update: The parsed update. None for a put, a delete, and an expression that amends cannot read.
    """

    table: str
    kind: str
    attributes: Item
    update: Update | None = None

    def describe(self, item: Item | None, *, is_before: bool = False) -> Entry:
        """Return an item's entry in an image."""
        if self.update is None:
            return {"Item": item}
        entry = {"Attributes": self.update.project(item)}
        if is_before and self.update.counters:
            values = {label(path): find_value(item, path) for path in self.update.counters}
            entry["Counters"] = {name: value for name, value in values.items() if value is not None}
        return entry

    def predict(self, before: Entry) -> Entry:
        """Return the entry after this write. Raises LookupError or TypeError if it cannot be predicted."""
        if self.update is not None:
            return {"Attributes": self.update.predict(before["Attributes"])}
        return {"Item": {"Put": self.attributes, "Delete": None}[self.kind]}

    def name_change(self, record: object, before: Entry) -> str:
        """Name a put, a delete, or an update that only moves existing counters. Return "" for any other write."""
        if self.kind != "Update":
            return name_change(record, before, self.predict(before))
        if self.update is None or self.update.compared or len(before.get("Counters", ())) < len(self.update.counters):
            return ""
        deltas = {label(path): counter.delta for path, counter in self.update.counters.items()}
        ends = ({name: as_number(EXACT.multiply(delta, sign)) for name, delta in deltas.items()} for sign in (-1, 1))
        return name_change(record, *ends)

    def count_applications(self, before: Entry, item: Item | None) -> set[Any]:
        """Return by how many times its delta each counter has moved since the before-image."""
        moves = set()
        for path, counter in self.update.counters.items() if self.update else ():
            was = read_number(before["Counters"].get(label(path)), counter.initial)
            if counter.delta:
                now = read_number(find_value(item, path), counter.initial)
                moves.add(EXACT.divide(EXACT.subtract(now, was), counter.delta))
        return moves


def read_items(**call: Any) -> Image:
    """Capture the items that the call writes, with strongly consistent reads."""
    writes = _list_writes(call)
    sender = current_sender.get()
    keys, items = _read(call, writes)
    if sender is None:
        return _describe_for_comparison(writes, items)
    image = [write.describe(item, is_before=True) for write, item in zip(writes, items, strict=True)]
    if len(writes) == 1 and "RequestItems" not in call:  # a batch may leave its item unprocessed
        sender.change = writes[0].name_change([call["aws"], writes[0].table, keys], image[0])
    review_response(functools.partial(_review, call, image, bool(sender.token)))
    return image


def predict_items(captured: Image, **call: Any) -> Image:
    """Predict the after-image. Reading it after the call could show another writer's change as part of the call."""
    return [write.predict(before) for write, before in zip(_list_writes(call), captured, strict=True)]


def find_write(step: Step) -> Present | Unknown:
    """Probe a put or a delete. An unchanged item proves nothing, because a later call may have changed it back."""
    written = [{"Item": step.input.get("Item")}]
    if read_items(**step.input) != written:
        return Unknown("the item does not hold what the call writes")
    if step.captured == written:
        return Present({}, origin="existed")
    return Present({}, origin="unclear" if _changes_existence(step.captured, written) else "own")


def restore_items(step: Step) -> Undone | InUse:
    """Undo the call's writes to all items or to none, on condition that they hold what the call wrote."""
    outcome = _restore_once(step)
    if outcome is _CHANGED and any("Counters" in each for each in step.captured):
        return _restore_once(step)  # an increment may have come between reading a new counter and removing it
    return outcome


def _restore_once(step: Step) -> Undone | InUse:
    writes = _list_writes(step.input)
    forced = is_forced()
    keys, items = _read(step.input, writes)
    before = _read_before_image(step, writes)
    written = _read_after_image(step, writes, before)
    if not forced and (doubt := _find_doubt(step, writes, before, written, items)):
        return doubt
    requests: list[Request] = []
    for write, key, old, new, item in zip(writes, keys, before, written, items, strict=True):
        if write.update is not None:
            request = build_reversal(key, write.update, old, item, forced=forced)
        elif old == new or _is_unprocessed(step, write):
            request = None
        else:
            request = build_restore(key, old["Item"], item if forced else new["Item"])
        if request is not None:
            requests.append((request[0], {"TableName": write.table, **request[1]}))
    api = Api("dynamodb", step.input["aws"])
    try:
        if len(requests) == 1:
            api(f"{requests[0][0].lower()}_item", **requests[0][1])
        elif requests:
            api("transact_write_items", TransactItems=[{kind: request} for kind, request in requests])
    except RefusedError as error:
        if "ConditionalCheckFailed" in str(error):  # the code of a single write, or a reason in a transaction's message
            return _CHANGED
        raise
    return Undone()


def are_items_restored(step: Step) -> Undone | StillThere | Unknown:
    """Verify `restore_items`. A counter that others change too does not show whether it was subtracted from."""
    if current_step().reported_done:  # DynamoDB has acknowledged the conditional write
        return Undone()
    writes = _list_writes(step.input)
    before = _read_before_image(step, writes)
    items = _read(step.input, writes)[1]
    if any("Counters" in each for each in before):
        return Unknown("an earlier attempt may have subtracted from the counter, and its value does not show that")
    if _is_unchanged(writes, before, items):
        return Undone("the items hold the values that they had before the call")
    return StillThere()


def _describe_for_comparison(writes: list[_Write], items: list[Item | None]) -> Image:
    """Return the current image, in the form of the images that it is compared with.

    If the call's outcome is unknown, the counters are included, so that an operator decides about any that has moved.
    """
    step = handled_step.get()
    if step is not None and all("Item" in each for each in step.captured):  # as in all images of release 0.3.0
        return [{"Item": item} for item in items]
    is_unknown = step is not None and not step.output_known
    return [write.describe(item, is_before=is_unknown) for write, item in zip(writes, items, strict=True)]


def _review(call: Mapping[str, Any], before: Image, has_token: bool, _response: object) -> Finding:
    """Find out whether a successful call changed anything. DynamoDB does not say that it has replayed a token."""
    writes = _list_writes(call)
    try:
        written = predict_items(before, **call)
    except (LookupError, TypeError):
        return Finding.UNCLEAR if has_token else Finding.OWN
    if before == written:
        return Finding.EXISTED
    if not has_token:
        return Finding.OWN
    items = _read(call, writes)[1]
    now = [write.describe(item) for write, item in zip(writes, items, strict=True)]
    moves = _count_applications(writes, before, items)
    if now == written and moves <= {1}:
        return Finding.OWN
    if not _is_unchanged(writes, before, items):
        return Finding.UNCLEAR
    return Finding.EXISTED if now == written else Finding.UNDONE


def _find_doubt(
    step: Step, writes: list[_Write], before: Image, written: Image, items: list[Item | None]
) -> InUse | None:
    """Return why the undo might remove another writer's work although the comparison has passed."""
    for write, old, new in zip(writes, before, written, strict=True):
        if write.kind != "Update" and new != old and (new != write.predict(old) or _is_unprocessed(step, write)):
            return _CHANGED  # another writer came before the after-image of a batch was read
    if not step.output_known and _changes_existence(before, written):
        return InUse("the call's response was lost, and another writer may have made the same change")
    may_be_repeated = count_lost_tries(step) and "TransactItems" not in step.input  # a transaction has a token
    if may_be_repeated and _count_applications(writes, before, items) - {1}:
        return leave_to_operator("botocore repeated the update, so it may have changed a counter more than once")
    if reset := [name for each in zip(writes, before, items, strict=True) for name in _list_reset_counters(*each)]:
        return InUse(
            f"another writer has lowered, reset or removed the counter {', '.join(reset)} since the call, so it may no "
            "longer contain what the call added. Nothing was restored. Mark this call as undone if it was reset"
        )
    if any(_may_number_others(step, *each) for each in zip(writes, before, items, strict=True)):
        return InUse(
            "the call raised a counter that may be a serial or version number, and others have raised it since. "
            "Subtracting could give out one of their numbers again"
        )
    return None


def _list_reset_counters(write: _Write, before: Entry, item: Item | None) -> list[str]:
    return [
        repr(label(path))
        for path, counter in (write.update.counters.items() if write.update else ())
        if may_be_reset(counter, before["Counters"].get(label(path)), find_value(item, path))
    ]


def _may_number_others(step: Step, write: _Write, before: Entry, item: Item | None) -> bool:
    """Return whether others have raised a counter whose exact value the update read back or required."""
    if write.update is None:
        return False
    is_read_back = step.input.get("ReturnValues", "NONE") != "NONE"
    for path, counter in write.update.counters.items():
        if counter.delta > 0 and (is_read_back or path in write.update.required):
            left = compute_left(counter, before["Counters"].get(label(path)))
            if read_number(find_value(item, path), counter.initial) > left:
                return True
    return False


def _changes_existence(before: Image, after: Image) -> bool:
    """Return whether an item is created or deleted, which two callers easily do alike."""
    exists = [[each.get("Item", each.get("Attributes")) is not None for each in image] for image in (before, after)]
    return exists[0] != exists[1]


def _count_applications(writes: list[_Write], before: Image, items: list[Item | None]) -> set[Any]:
    triples = zip(writes, before, items, strict=True)
    return {times for write, old, item in triples for times in write.count_applications(old, item)}


def _is_unchanged(writes: list[_Write], before: Image, items: list[Item | None]) -> bool:
    return before == [write.describe(item, is_before=True) for write, item in zip(writes, items, strict=True)]


def _is_unprocessed(step: Step, write: _Write) -> bool:
    left = (step.output or {}).get("UnprocessedItems", {})
    return bool(left) and write in _list_writes({"RequestItems": left})


def _read_before_image(step: Step, writes: list[_Write]) -> Image:
    """Return the before-image. Release 0.3.0 recorded the whole item for an update too."""
    pairs = zip(writes, step.captured, strict=True)
    return [write.describe(entry["Item"], is_before=True) if "Item" in entry else entry for write, entry in pairs]


def _read_after_image(step: Step, writes: list[_Write], before: Image) -> Image:
    """Return the after-image. It is read after a batch, which may process only some items, and else predicted."""
    is_read = "RequestItems" in step.input or any(each.kind == "Update" and not each.update for each in writes)
    if is_read and step.written_known:
        return list(step.written)
    pairs = zip(writes, before, strict=True)  # nothing equals the entry of an unreadable update, so it can be forced
    return [{} if write.kind == "Update" and not write.update else write.predict(old) for write, old in pairs]


def _list_writes(call: Mapping[str, Any]) -> list[_Write]:
    needed = ("Item", "RequestItems", "TransactItems", "ExpressionAttributeValues", "AttributeUpdates")
    if any(isinstance(call.get(name), Cut) for name in needed):
        raise RefusedError("the request is too large to record, so it could not be undone. Write fewer items at once")
    if "RequestItems" in call:
        tables = sorted(call["RequestItems"].items())
        parts = [(table, *part) for table, requests in tables for each in requests for part in each.items()]
    elif "TransactItems" in call:
        parts = [(body["TableName"], kind, body) for each in call["TransactItems"] for kind, body in each.items()]
    else:
        parts = [(call["TableName"], "Put" if "Item" in call else _find_kind(call), call)]
    return [_build_write(table, kind, body) for table, kind, body in parts if kind != "ConditionCheck"]


def _find_kind(call: Mapping[str, Any]) -> str:
    """Tell an update from a delete. An update without changes has the same parameters, and only creates the item."""
    if "UpdateExpression" in call or "AttributeUpdates" in call:
        return "Update"
    sender = current_sender.get()
    name = current_step().tool_name if sender is None else sender.tool_name
    return "Update" if name.endswith("update_item") else "Delete"


def _build_write(table: str, kind: str, body: Mapping[str, Any]) -> _Write:
    update = None
    if kind == "Update":
        with contextlib.suppress(ValueError):  # the caller gets DynamoDB's own error
            update = parse_update(body)
    return _Write(table, kind.removesuffix("Request"), body["Item"] if "Item" in body else body["Key"], update)


def _read(call: Mapping[str, Any], writes: list[_Write]) -> tuple[list[Item], list[Item | None]]:
    """Return the key and the current item of each write."""
    api = Api("dynamodb", call["aws"])
    # Where the account is unknown, a missing table may mean that the compensator has another account's credentials.
    missing = _NO_ITEM if current_sender.get() is not None or call["aws"]["account"] else _NO_ITEM[1:]
    tables = {each.table for each in writes if each.kind == "Put"}  # only the schema shows the key of a put
    described = {table: api.find("describe_table", *missing, TableName=table) for table in tables}
    schemas: dict[str, list[Any]] = {
        table: [] if found is None else found["Table"]["KeySchema"] for table, found in described.items()
    }
    keys: list[Item] = []
    items: list[Item | None] = []
    for write in writes:
        names = [each["AttributeName"] for each in schemas[write.table]] if write.kind == "Put" else write.attributes
        keys.append(key := {name: value for name, value in write.attributes.items() if name in names})
        found = api.find("get_item", *missing, TableName=write.table, Key=key, ConsistentRead=True) if key else None
        item = None if found is None else found.get("Item")
        items.append(None if item is None else {name: normalize_attribute(value) for name, value in item.items()})
    return keys, items
