"""Build the conditional writes that undo a write of one DynamoDB item. No I/O.

Each write of an undo is conditional on the attributes that it changes, so it cannot overwrite a change made after they
were read.

A batch or transaction is restored in one transaction. The undo of a put or delete restores the whole item. That of an
update restores the attributes or set members that it names, also inside maps. If any of those has changed, a
`changed_since` incident opens. PartiQL writes are unclassified. A call is rejected if what it is about to change takes
more than 256 KiB.

Except for a batch, amends works out the written values before the call. So an overwrite whose response was lost is
restored if the item holds exactly those values. An operator decides if that call created or deleted an item, changed a
counter or was a batch.
"""

from __future__ import annotations

from collections.abc import Mapping
from decimal import Decimal
from typing import Any

from amends.integrations.catalog.aws.dynamodb_updates import (
    EXACT,
    Counter,
    Item,
    Path,
    Update,
    Value,
    as_number,
    find_value,
    label,
)

Request = tuple[str, dict[str, Any]]
"""The kind of a write ("Put", "Update" or "Delete") and its parameters, without the table."""

_ATTRIBUTES_MAX = 100  # an expression may have 4 KB and 300 operators
_IS_TYPE = "attribute_type({}, {})"


class _Builder:
    """The expressions of one write, with their placeholders."""

    def __init__(self) -> None:
        self._names: dict[str, str] = {}
        self._values: dict[str, Value] = {}
        self._conditions: list[str] = []
        self._clauses: dict[str, list[str]] = {}

    def require(self, template: str, path: Path, value: Value | None = None) -> None:
        if len(self._conditions) < _ATTRIBUTES_MAX:
            self._conditions.append(self._fill(template, path, value))

    def require_value(self, path: Path, value: Value | None) -> None:
        self.require("attribute_not_exists({})" if value is None else "{} = {}", path, value)

    def change(self, verb: str, path: Path, value: Value | None = None) -> None:
        template = {"SET": "{} = {}", "REMOVE": "{}"}.get(verb, "{} {}")
        self._clauses.setdefault(verb, []).append(self._fill(template, path, value))

    def replace(self, path: Path, current: Value | None, wanted: Value | None) -> None:
        self.require_value(path, current)
        self.change("REMOVE" if wanted is None else "SET", path, wanted)

    def build(self, kind: str, **parameters: Any) -> Request | None:
        """Return the write, or None for an update that changes nothing."""
        if kind == "Update" and not self._clauses:
            return None
        expressions = {
            "UpdateExpression": " ".join(f"{verb} {', '.join(parts)}" for verb, parts in self._clauses.items()),
            "ConditionExpression": " AND ".join(self._conditions),
            "ExpressionAttributeNames": {placeholder: name for name, placeholder in self._names.items()},
            "ExpressionAttributeValues": self._values,
        }
        return kind, {**parameters, **{name: each for name, each in expressions.items() if each}}

    def _fill(self, template: str, path: Path, value: Value | None) -> str:
        placeholder = f":v{len(self._values)}"
        if value is not None:
            self._values[placeholder] = value
        names = (self._names.setdefault(name, f"#n{len(self._names)}") for name in path)
        return template.format(".".join(names), placeholder)


def build_restore(key: Item, before: Item | None, after: Item | None) -> Request | None:
    """Return the write that turns the whole item `after` into `before`, or None if they are equal."""
    if before == after:
        return None
    builder = _Builder()
    old = before or {}
    new = after or {}
    changed = sorted(name for name in {*old, *new} - {*key} if old.get(name) != new.get(name))
    for name in key:
        builder.require_value((name,), new.get(name))
    if before is None or after is None or len(changed) > _ATTRIBUTES_MAX:
        for name in changed:
            builder.require_value((name,), new.get(name))
        return builder.build("Delete", Key=key) if before is None else builder.build("Put", Item=before)
    for name in changed:  # unlike a put, an update keeps an attribute that another writer is just adding
        builder.replace((name,), new.get(name), old.get(name))
    return builder.build("Update", Key=key)


def build_reversal(
    key: Item, update: Update, image: Mapping[str, Any], item: Item | None, *, forced: bool
) -> Request | None:
    """Return the write that takes an update out of `item`, as that is now, or None if nothing is left to take out.

    Args:
        image: The update's before-image.
        forced: Whether to overwrite other writers' values in the attributes that the update changed.
    """
    before = image["Attributes"]
    builder = _Builder()
    if item is None and before is None:
        return None
    old = before or {}
    written = update.predict(before)
    changed = [path for path in update.compared if old.get(label(path)) != written.get(label(path))]
    expected = (update.project(item) or {}) if forced else written
    for name, value in key.items():
        builder.require_value((name,), None if forced and item is None else value)
    removed = set()
    for path in changed:
        was = old.get(label(path))
        now = expected.get(label(path))
        if path in update.members:
            _restore_members(builder, path, was, written.get(label(path)))
            is_emptied = find_value(item, path) == now
        else:
            builder.replace(path, now, was)
            is_emptied = True
        if was is None and is_emptied:
            removed.add(path)
    for path, counter in update.counters.items():
        was = image["Counters"].get(label(path))
        now = find_value(item, path)
        left = as_number(compute_left(counter, was))
        if was is None and now == left:
            builder.replace(path, now, None)
            removed.add(path)
        elif counter.delta and (not forced or "N" in (now or {})):
            # The condition repeats `may_be_reset`, for a write that comes after the read.
            is_bounded = counter.delta > 0 and not forced
            builder.require(*(("{} >= {}", path, left) if is_bounded else (_IS_TYPE, path, {"S": "N"})))
            builder.change("ADD", path, as_number(counter.delta.copy_negate()))
    if before is None and item is not None and all(name in key or (name,) in removed for name in item):
        return build_restore(key, None, item if forced else {**item, **_whole_values(update, written)})
    return builder.build("Update", Key=key)


def compute_left(counter: Counter, before: Value | None) -> Decimal:
    """Return the value at which an update left a counter, if no other write came between the before-image and it."""
    return EXACT.add(read_number(before, counter.initial), counter.delta)


def may_be_reset(counter: Counter, before: Value | None, now: Value | None) -> bool:
    """Return whether a counter may no longer contain what an update added, so that subtracting could do harm.

    Increments can neither remove a counter nor lower it. A raised counter that is now lower has been reset or spent,
    and subtracting would take it below its earlier value. Any number can follow a decrement, since others both take
    from such a counter and refill it. The bound comes from the before-image, because most updates return no values.
    """
    if now is None or "N" not in now:
        return bool(counter.delta)
    return counter.delta > 0 and Decimal(now["N"]) < compute_left(counter, before)


def read_number(value: Value | None, default: Decimal) -> Decimal:
    """Return the number in an attribute value, or `default` if there is none."""
    return default if value is None or "N" not in value else Decimal(value["N"])


def _whole_values(update: Update, written: Item) -> Item:
    return {path[0]: written[label(path)] for path in update.whole if label(path) in written}


def _restore_members(builder: _Builder, path: Path, before: Value | None, after: Value | None) -> None:
    """Delete the members that the update added, or add those that it deleted. Neither affects other members."""
    [kind] = before or after or {}
    old, new = ({*(each or {}).get(kind, ())} for each in (before, after))
    builder.change("DELETE" if new - old else "ADD", path, {kind: sorted(old ^ new)})
