"""Work out which attributes a DynamoDB update touches, and what it writes to them. No I/O.

An update is undone attribute by attribute, so that other writers' changes to the same item stay. There are three kinds:

- A counter, as in `ADD n :one` or `SET n = n + :one`, is undone by subtracting.
- A set to which the update adds members, or from which it deletes some, is compared and restored only in those members.
- Any other attribute is compared and restored whole. So is a list, because its indexes shift.

DynamoDB shows a counter's value, but not whether another writer added to it or set it. So the undo reverses the call's
difference even if the value comes from a reset or a recreated item. It opens `changed_since` in these cases:

- The counter is gone or is no longer a number.
- The call raised it, and it is now lower than the call left it, even through a decrement or another workflow's
  rollback. After a reset, mark the call as undone; after a decrement, `undo-anyway` subtracts.
- Others have raised a serial or version number: a counter that the call raised, and read with `ReturnValues` or
  compared with `=`.
- The update also set an attribute, such as a timestamp, which another writer has changed since.

If the workflow has taken back its own change, as by adding 1 and later subtracting 1, a rollback of both calls undoes
neither, even if the counter was reset in between. The same holds for an item that it has put and deleted again, such as
a lock.

A counter is never subtracted from twice: if the undo's own response is lost, an operator decides. A counter that the
call created is removed if it still has the call's value. Otherwise it keeps the starting value that `if_not_exists`
gave it.

If two processes update one item at the same moment, their undos can need an operator.
"""

from __future__ import annotations

import copy
import re
from collections.abc import Iterator, Mapping
from dataclasses import dataclass, field, replace
from decimal import Context, Decimal
from typing import Any

from amends.integrations.outgoing.boto.records import normalize_attribute
from amends.schemas._record import Record

Value = dict[str, Any]
"""An attribute value, such as `{"N": "1"}`."""
Item = dict[str, Value]
Path = tuple[Any, ...]
"""The names and list indexes that lead to an attribute."""

EXACT = Context(prec=300)  # enough for the sum of any two DynamoDB numbers

_TOKEN = re.compile(r"[#:]?\w+|\S")
_EQUALITY = re.compile(r"(?<![:#\w.])([#\w.]+)\s*=\s*:|:\w+\s*=\s*([#\w.]+)")
_VERBS = ("SET", "REMOVE", "ADD", "DELETE")
_LEGACY_VERBS = {"PUT": "SET", "ADD": "ADD", "DELETE": "DELETE"}


class _Function(Record):
    name: str  # "+", "-", "if_not_exists" or "list_append"
    operands: tuple[_Operand, ...]


_Operand = Value | Path | _Function


class _Action(Record):
    verb: str
    path: Path
    operand: Any = None


class Counter(Record):
    """A number to which an update adds `delta`. A missing one counts as `initial`."""

    delta: Decimal
    initial: Decimal = Decimal(0)


@dataclass(slots=True)
class Update:
    """An update's actions, and the attributes that they read or write, by kind.

    `required` has the attributes for which its condition requires one exact value.
    """

    actions: list[_Action]
    whole: list[Path] = field(default_factory=list)
    members: dict[Path, Value] = field(default_factory=dict)
    counters: dict[Path, Counter] = field(default_factory=dict)
    required: set[Path] = field(default_factory=set)

    @property
    def compared(self) -> list[Path]:
        """The attributes that an image holds."""
        return [*self.whole, *self.members]

    def project(self, item: Item | None) -> Item | None:
        """Return the compared attributes that an item has, by their labels."""
        if item is None:
            return None
        found = {path: find_value(item, path) for path in self.compared}
        for path, named in self.members.items():
            if (value := found[path]) is not None and value.keys() == named.keys():
                [(kind, members)] = named.items()
                found[path] = _as_set(kind, set(value[kind]) & set(members))
        return {label(path): value for path, value in found.items() if value is not None}

    def predict(self, before: Item | None) -> Item:
        """Return the projection after the update, given the one before it.

        Raises:
            LookupError, TypeError: The update does not fit the item, so DynamoDB will reject it.
        """
        old: Item = {}
        for path in self.compared:
            parent = old
            for name in path[:-1]:
                parent = parent.setdefault(name, {"M": {}})["M"]
            if before is not None and label(path) in before:
                parent[path[-1]] = before[label(path)]
        new = copy.deepcopy(old)
        actions = sorted((each for each in self.actions if each.path not in self.counters), key=lambda each: each.path)
        for action in actions:
            if action.verb != "REMOVE":
                _store(new, action.path, _compute(action, old))
        for action in reversed(actions):  # the indexes are those from before the update
            if action.verb == "REMOVE" and find_value(old, action.path) is not None:
                _store(new, action.path, None)
        return self.project(new) or {}


def parse_update(request: Mapping[str, Any]) -> Update:
    """Return the update that the parameters of `UpdateItem`, or of an update in a transaction, describe.

    Raises:
        ValueError: The expression is not valid.
    """
    try:
        actions = list(_Parser(request).parse_actions())
        for name, change in request.get("AttributeUpdates", {}).items():
            verb = _LEGACY_VERBS[change.get("Action", "PUT")] if "Value" in change else "REMOVE"
            actions.append(_Action(verb, (name,), change.get("Value")))
        return replace(_classify(actions), required=_list_required(request))
    except (LookupError, TypeError, ArithmeticError):
        raise ValueError("the update expression is not valid") from None


def label(path: Path) -> str:
    """Return the name of a path in an image."""
    return ".".join(name.replace("\\", "\\\\").replace(".", "\\.") for name in path)


def find_value(item: Item | None, path: Path) -> Value | None:
    """Return the value at a path, or None if there is none."""
    value: Any = {"M": item or {}}
    try:
        for part in path:
            value = value["L" if isinstance(part, int) else "M"][part]
    except LookupError:
        return None
    return dict(value)


def as_number(number: Decimal) -> Value:
    """Return the attribute value of a number."""
    return normalize_attribute({"N": str(number)})


def _list_required(request: Mapping[str, Any]) -> set[Path]:
    names = request.get("ExpressionAttributeNames", {})
    condition = request.get("ConditionExpression", "")
    texts = [left or right for left, right in _EQUALITY.findall(condition)] if isinstance(condition, str) else []
    expected = request.get("Expected", {}).items()
    legacy = {(name,) for name, each in expected if each.get("ComparisonOperator", "EQ") == "EQ"}
    return legacy | {tuple(names.get(part, part) for part in text.split(".")) for text in texts}


def _classify(actions: list[_Action]) -> Update:
    update = Update(actions)
    used = [{_up_to_list(path) for path in (each.path, *_list_paths(each.operand))} for each in actions]
    whole: set[Path] = set()
    for at, action in enumerate(actions):
        others = set().union(*used[:at], *used[at + 1 :])
        is_apart = used[at] == {action.path} and not any(_overlap(action.path, each) for each in others)
        if is_apart and (counter := _find_counter(action)) is not None:
            update.counters[action.path] = counter
        elif is_apart and action.verb in ("ADD", "DELETE"):
            update.members[action.path] = action.operand
        else:
            whole |= used[at]
    update.whole = sorted(path for path in whole if not any(path[:end] in whole for end in range(1, len(path))))
    return update


def _find_counter(action: _Action) -> Counter | None:
    if action.verb == "ADD" and "N" in action.operand:
        return Counter(Decimal(action.operand["N"]))
    if not isinstance(action.operand, _Function) or action.operand.name not in ("+", "-"):
        return None
    base, step = action.operand.operands
    if action.operand.name == "+" and isinstance(base, dict):
        base, step = step, base
    initial: Any = {"N": "0"}
    if isinstance(base, _Function) and base.name == "if_not_exists":
        base, initial = base.operands
    if base != action.path or not isinstance(step, dict) or not isinstance(initial, dict):
        return None
    delta = Decimal(step["N"])
    return Counter(delta if action.operand.name == "+" else delta.copy_negate(), Decimal(initial["N"]))


def _list_paths(operand: _Operand | None) -> list[Path]:
    if isinstance(operand, _Function):
        return [path for each in operand.operands for path in _list_paths(each)]
    return [operand] if isinstance(operand, tuple) else []


def _up_to_list(path: Path) -> Path:
    return path[: next((at for at, part in enumerate(path) if isinstance(part, int)), len(path))]


def _overlap(one: Path, other: Path) -> bool:
    return one[: len(other)] == other[: len(one)]


def _as_set(kind: str, members: set[Any]) -> Value | None:
    return {kind: sorted(members)} if members else None  # DynamoDB has no empty sets


def _compute(action: _Action, item: Item) -> Value | None:
    if action.verb == "SET":
        return _evaluate(action.operand, item)
    current = find_value(item, action.path)
    [(kind, content)] = action.operand.items()
    if kind in ("N", "L"):  # `AttributeUpdates` can also add to a list
        function = _Function("+" if kind == "N" else "list_append", (action.path, action.operand))
        return dict(action.operand) if current is None else _evaluate(function, item)
    members = set() if current is None else set(current[kind])
    return _as_set(kind, members | set(content) if action.verb == "ADD" else members - set(content))


def _evaluate(operand: Any, item: Item) -> Value:
    if isinstance(operand, dict):
        return operand
    if isinstance(operand, tuple):
        if (value := find_value(item, operand)) is None:
            raise LookupError("the update reads an attribute that the item does not have")
        return value
    first, second = operand.operands
    if operand.name == "if_not_exists":
        return find_value(item, first) or _evaluate(second, item)
    left = _evaluate(first, item)
    right = _evaluate(second, item)
    if operand.name == "list_append":
        return {"L": left["L"] + right["L"]}
    return as_number((EXACT.add if operand.name == "+" else EXACT.subtract)(Decimal(left["N"]), Decimal(right["N"])))


def _store(item: Item, path: Path, value: Value | None) -> None:
    """Set the value at a path, or remove it. An index past the end of a list appends."""
    parent = find_value(item, path[:-1]) or {}
    last = path[-1]
    if isinstance(last, int):
        parent["L"][last : last + 1] = [] if value is None else [value]
        return
    attributes = parent["M"] if len(path) > 1 else item
    if value is None:
        attributes.pop(last, None)
    else:
        attributes[last] = value


class _Parser:
    """A recursive descent parser of update expressions, which resolves their placeholders."""

    def __init__(self, request: Mapping[str, Any]) -> None:
        self._tokens = _TOKEN.findall(request.get("UpdateExpression", ""))[::-1]
        self._names = request.get("ExpressionAttributeNames", {})
        self._values = request.get("ExpressionAttributeValues", {})

    def parse_actions(self) -> Iterator[_Action]:
        while self._tokens:
            if (verb := self._tokens.pop().upper()) not in _VERBS:
                raise LookupError(verb)
            yield self._parse_action(verb)
            while self._accept(","):
                yield self._parse_action(verb)

    def _parse_action(self, verb: str) -> _Action:
        path = self._parse_path()
        if verb == "SET":
            self._expect("=")
        return _Action(verb, path, None if verb == "REMOVE" else self._parse_sum())

    def _parse_sum(self) -> _Operand:
        left = self._parse_operand()
        sign = self._accept("+") or self._accept("-")
        return _Function(sign, (left, self._parse_operand())) if sign else left

    def _parse_operand(self) -> _Operand:
        found: _Operand
        if self._accept("("):
            found = self._parse_sum()
        elif self._tokens[-1].startswith(":"):
            return dict(self._values[self._tokens.pop()])
        elif self._tokens[-1] in ("if_not_exists", "list_append") and self._tokens[-2:-1] == ["("]:
            name = self._tokens.pop()
            self._expect("(")
            first = self._parse_sum()
            self._expect(",")
            found = _Function(name, (first, self._parse_sum()))
        else:
            return self._parse_path()
        self._expect(")")
        return found

    def _parse_path(self) -> Path:
        parts: list[str | int] = [self._parse_name()]
        while mark := self._accept(".") or self._accept("["):
            parts.append(self._parse_name() if mark == "." else int(self._tokens.pop()))
            if mark == "[":
                self._expect("]")
        return tuple(parts)

    def _parse_name(self) -> str:
        token = self._tokens.pop()
        return str(self._names[token] if token.startswith("#") else token)

    def _accept(self, token: str) -> str:
        return str(self._tokens.pop()) if self._tokens[-1:] == [token] else ""

    def _expect(self, token: str) -> None:
        if not self._accept(token):
            raise LookupError(token)
